// Which prefixes fill the database, and which are written most.
import type { JSX } from "preact";
import { useContext } from "preact/hooks";
import type { Usage } from "../../api";
import { clock, count, duration, percent, rate, size, whole } from "../../lib/format";
import { Logins, useStream } from "../../lib/hooks";
import { link, type ViewProps } from "../../lib/route";
import { Choice, Empty, Meter, Path, Table } from "../../parts/basics";
import { Await } from "../../parts/notice";
import { colour } from "../../parts/plot";
import { FileParts } from "./file";
import { useMeasurement } from "./measurement";
import { Quotas } from "./quotas";
import { shares } from "./shares";
import { type Picture, Treemap } from "./treemap";

const MODES = [
  {
    id: "total",
    title: "Total",
    measure: "storedBytes",
    format: size,
    hint: "Live values and the measured history.",
  },
  { id: "size", title: "Live", measure: "bytes", format: size, hint: "Keys with their current values." },
  {
    id: "history",
    title: "History",
    measure: "historyBytes",
    format: size,
    hint: "Older versions of existing keys.",
  },
  {
    id: "deleted",
    title: "Deleted",
    measure: "deletedBytes",
    format: size,
    hint: "All versions of keys that no longer exist.",
  },
  { id: "keys", title: "Keys", measure: "keys", format: whole, hint: "The number of keys." },
  {
    id: "writes",
    title: "Writes",
    measure: "writes",
    format: whole,
    hint: "Puts of each key since it was created.",
  },
] as const;

export function Space(props: ViewProps): JSX.Element {
  return (
    <>
      <Prefixes {...props} />
      {props.session.mode !== "snapshot" && <Quotas within={props.params.prefix ?? ""} />}
    </>
  );
}

function Prefixes({ params: { prefix = "", by }, session }: ViewProps): JSX.Element {
  const login = useContext(Logins);
  const mode = MODES.find(({ id }) => id === by) ?? MODES[0];
  const options = MODES.map(({ id, title }): [string, string] => [id, title]);
  if (session.mode !== "snapshot") options.push(["live", "Writes now"]);
  const folderHref = (prefix: string): string => link("space", { prefix, by });
  const href = ({ key, isFolder, deletedBytes }: Usage): string =>
    isFolder ? folderHref(key) : link("keys", { key, tab: deletedBytes ? "history" : "" });
  return (
    <section class="card">
      <div class="bar">
        <h2>
          {prefix ? (
            <>
              <a href={folderHref("")}>All keys</a> › <Path path={prefix} href={folderHref} />
            </>
          ) : (
            "All keys"
          )}
        </h2>
        <Choice
          label="Measure"
          options={options}
          current={by === "live" ? by : mode.id}
          href={(by) => link("space", { prefix, by })}
        />
        <a class="button" href={link("keys", { prefix })}>
          Browse
        </a>
      </div>
      {by === "live" ? (
        <Activity prefix={prefix} href={href} />
      ) : (
        <Stored key={`${login} ${prefix}`} prefix={prefix} href={href} mode={mode} />
      )}
    </section>
  );
}

interface Props extends Pick<Picture, "href"> {
  prefix: string;
}

function Stored({ prefix, href, mode }: Props & { mode: (typeof MODES)[number] }): JSX.Element {
  const loaded = useMeasurement(prefix);
  return (
    <Await loaded={loaded}>
      {({ tree, read, total = 0, time, file, obstacle }) =>
        !tree ? (
          <Empty>
            <label>
              Reading {size(total)} <progress value={read} max={total} />
            </label>
          </Empty>
        ) : (
          <>
            <FileParts file={file} obstacle={obstacle} />
            <div class="bar tools">
              <p>
                <strong>
                  {size(tree.bytes)} in {count(tree.keys, "key")}, {size(tree.storedBytes)} in total.
                </strong>{" "}
                <span class="muted">{mode.hint}</span>
              </p>
              {time ? (
                <>
                  <span class="muted">Measured at {clock(time)}</span>
                  <button onClick={loaded.retry}>Measure again</button>
                </>
              ) : (
                <label>
                  Reading {count(total, "key")} <progress value={tree.keys} max={total} />
                </label>
              )}
            </div>
            {tree[mode.measure] ? (
              <Shares
                node={tree}
                measure={mode.measure}
                format={mode.format}
                href={href}
                columns={MODES.filter(({ id }) => !obstacle || id !== "deleted")}
              />
            ) : (
              <Empty>
                {tree.storedBytes ? "Nothing was measured for this choice." : "There are no keys here."}
              </Empty>
            )}
          </>
        )
      }
    </Await>
  );
}

function Activity({ prefix, href }: Props): JSX.Element {
  return (
    <Await loaded={useStream("activity", { prefix })}>
      {({ tree, seconds }) => {
        const format = (writes: number): string => rate(writes / seconds);
        return (
          <>
            <div class="bar tools">
              <p>
                <strong>
                  {count(tree.writes, "change")} in {duration(seconds)}.
                </strong>{" "}
                <span class="muted">Puts and deletions while this view has been visible.</span>
              </p>
            </div>
            {tree.writes ? (
              <Shares
                node={tree}
                measure="writes"
                format={format}
                href={href}
                columns={[
                  { title: "Changes", measure: "writes", format: whole },
                  { title: "Rate", measure: "writes", format },
                ]}
              />
            ) : (
              <Empty>Waiting for changes.</Empty>
            )}
          </>
        );
      }}
    </Await>
  );
}

type Column = Pick<Picture, "measure" | "format"> & { title: string };

function Shares({ columns, ...picture }: Picture & { columns: readonly Column[] }): JSX.Element {
  const { node, measure, href } = picture;
  const rows = shares(node, measure);
  const rest = ({ measure }: Column): number =>
    rows.reduce((left, { usage }) => left - (usage?.[measure] ?? 0), node[measure]);
  return (
    <div class="shares">
      <Treemap {...picture} />
      <Table label="Shares" columns={["Prefix or key", "Share", ...columns.map(({ title }) => title)]}>
        {rows.map(({ usage, value, name }, at) => (
          <tr key={usage?.key ?? ""}>
            <td class="wide">
              <i style={{ background: usage && colour(at) }} />{" "}
              {usage ? (
                <a class="data" href={href(usage)}>
                  {name}
                </a>
              ) : (
                name
              )}
            </td>
            <td>
              {percent(value / node[measure])} <Meter share={value / node[measure]} />
            </td>
            {columns.map((column) => (
              <td key={column.title}>{column.format(usage?.[column.measure] ?? rest(column))}</td>
            ))}
          </tr>
        ))}
      </Table>
    </div>
  );
}
