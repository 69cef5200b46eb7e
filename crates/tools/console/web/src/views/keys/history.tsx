// The versions of a key, and the difference between any two revisions.
import type { JSX } from "preact";
import type { Version } from "../../api";
import { size } from "../../lib/format";
import { useCall, usePages } from "../../lib/hooks";
import { integer, link } from "../../lib/route";
import { Table } from "../../parts/basics";
import { Await } from "../../parts/notice";
import { ChangeBadge } from "./changes";
import { Viewer, type ViewerProps } from "./viewer";

const ENDS = {
  more: "There may be older versions.",
  searchable: "To find versions from before a deletion, the whole history of the store is read.",
  compacted: "Older revisions have been compacted.",
  complete: "No older version is stored.",
};

export function History({
  name: key,
  epoch,
  ...viewer
}: ViewerProps & { name: string; epoch: number }): JSX.Element {
  const { params, reveal } = viewer;
  const pages = usePages("history", { key, search: false }, epoch);
  const versions = pages.data?.flatMap((page) => page.versions) ?? [];
  const last = pages.data?.at(-1);
  const from = integer(params.from) || versions[1]?.revision;
  const to = integer(params.to) || versions[0]?.revision;
  const versionAt = (at = 0): Version | undefined =>
    versions.find(({ revision, until }) => revision <= at && at <= until);
  const request = (at?: number): { key: string; revision: number; reveal: boolean } | null =>
    last && at ? { key, revision: versionAt(at)?.until ?? at, reveal } : null;
  const before = useCall("value", request(from));
  const after = useCall("value", request(to));
  const choose = (side: string, revision: number): void =>
    location.replace(link("keys", { ...params, from, to, [side]: revision }));
  const sides = [
    ["from", "From", from],
    ["to", "To", to],
  ] as const;
  return (
    <Await loaded={pages}>
      {() =>
        last && (
          <>
            {versions.length > 0 && (
              <div class="above">
                <Table label="Versions" columns={["From", "To", "Revision", "Change", "Size"]}>
                  {versions.map((version) => (
                    <tr key={version.revision}>
                      {sides.map(([side, label, chosen]) => (
                        <td key={side}>
                          <input
                            type="radio"
                            name={side}
                            aria-label={`${label} ${version.revision}`}
                            checked={versionAt(chosen) === version}
                            onChange={() => choose(side, version.revision)}
                          />
                        </td>
                      ))}
                      <td>
                        <a
                          href={link("keys", {
                            prefix: params.prefix,
                            find: params.find,
                            key,
                            revision: version.until,
                          })}
                        >
                          {version.revision}
                        </a>
                      </td>
                      <td>
                        <ChangeBadge version={version.version} />
                      </td>
                      <td class="wide">{version.version > 0 && size(version.size)}</td>
                    </tr>
                  ))}
                </Table>
              </div>
            )}
            <div class="bar foot">
              <p>
                {!versions.length && "This key does not exist. "}
                {ENDS[last.end]}
              </p>
              {(last.end === "more" || last.end === "searchable") && (
                <button
                  onClick={() => pages.more({ key, before: last.before, search: last.end === "searchable" })}
                >
                  {pages.isLoading ? "Loading…" : last.end === "more" ? "Show older" : "Search the history"}
                </button>
              )}
            </div>
            {to && (
              <>
                <div class="bar tools">
                  <h3>Difference</h3>
                  {sides.map(([side, label, chosen]) => (
                    <label key={side}>
                      {label} revision{" "}
                      <input
                        type="number"
                        min={1}
                        value={chosen}
                        onChange={(event) => choose(side, integer(event.currentTarget.value))}
                      />
                    </label>
                  ))}
                </div>
                <Await loaded={from ? before : { ...before, data: null }}>
                  {(old) => (
                    <Await loaded={after}>
                      {(value) =>
                        from ? (
                          <Viewer before={old} after={value} {...viewer} />
                        ) : (
                          <>
                            <p class="foot">No earlier version is listed to compare with.</p>
                            {value && <Viewer after={value} {...viewer} />}
                          </>
                        )
                      }
                    </Await>
                  )}
                </Await>
              </>
            )}
          </>
        )
      }
    </Await>
  );
}
