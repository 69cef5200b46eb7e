// Live changes below a prefix.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { Change, Streams } from "../../api";
import { count, relative, size } from "../../lib/format";
import { useNewLogin, useStream } from "../../lib/hooks";
import { link } from "../../lib/route";
import { mayRead, type Session } from "../../lib/session";
import { Badge, Empty, type Parent, Path, Table } from "../../parts/basics";
import { Await } from "../../parts/notice";
import { forgetMeasurements } from "../space/measurement";

const ROWS_MAX = 200;

type Batch = Streams["changes"];

function merge(old: Batch, next: Batch): Batch {
  return {
    ...next,
    hasGap: old.hasGap || next.hasGap,
    events: [...next.events, ...old.events].slice(0, ROWS_MAX),
  };
}

export function ChangeBadge({ version }: Pick<Change, "version">): JSX.Element {
  if (version === 0) return <Badge tone="critical">deleted</Badge>;
  return version === 1 ? <Badge tone="good">created</Badge> : <Badge>version {version}</Badge>;
}

export function Changes({
  folder,
  prefix,
  session,
  onKeysChanged,
  children,
}: Parent & { folder: string; prefix: string; session: Session; onKeysChanged: () => void }): JSX.Element {
  const loaded = useStream("changes", { prefix: folder }, merge);
  const [paused, setPaused] = useState<Batch>();
  useNewLogin(() => setPaused(undefined));
  const lastCreationOrDeletion = loaded.data?.events.find(({ version }) => version <= 1)?.revision;
  useEffect(() => {
    if (lastCreationOrDeletion && !paused) onKeysChanged();
  }, [lastCreationOrDeletion, paused, onKeysChanged]);
  return (
    <>
      <div class="bar">
        <h2>
          Live changes
          {folder && (
            <>
              {" "}
              below <Path path={folder} href={(folder) => link("keys", { folder })} />
            </>
          )}
        </h2>
        {mayRead(session, { key: folder, isPrefix: true }) && (
          <a class="button" href={link("keys", { prefix, folder, tab: "earlier" })}>
            Earlier changes
          </a>
        )}
        <a class="button" href={link("space", { prefix: folder })} onClick={forgetMeasurements}>
          Measure space
        </a>
        <button onClick={() => setPaused(paused ? undefined : loaded.data)}>
          {paused ? "Resume" : "Pause"}
        </button>
      </div>
      <div class="bar folder">{children}</div>
      {loaded.data?.hasGap && (
        <p class="notice note">
          The history was compacted or replaced while this view had paused, so changes of that time may be
          missing.
        </p>
      )}
      <Await loaded={{ ...loaded, data: paused ?? loaded.data }}>
        {({ events, total }) =>
          total ? (
            <>
              <Table label="Changes" columns={["Revision", "Change", "Key", "Size"]}>
                {events.map(({ key, revision, version, size: bytes }, at) => (
                  <tr key={total - at}>
                    <td>{revision}</td>
                    <td>
                      <ChangeBadge version={version} />
                    </td>
                    <td class="wide">
                      <a
                        class="data"
                        href={link("keys", { prefix, key, tab: "history", from: revision - 1, to: revision })}
                      >
                        {relative(key, folder)}
                      </a>
                    </td>
                    <td>{version > 0 && size(bytes)}</td>
                  </tr>
                ))}
              </Table>
              <p class="foot">
                {total > events.length && `The latest ${events.length} of `}
                {count(total, "change")}
              </p>
            </>
          ) : (
            !loaded.problem && <Empty>Waiting for changes. Choose a key to see its value and history.</Empty>
          )
        }
      </Await>
    </>
  );
}
