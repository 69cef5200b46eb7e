// The versions of a key, and the difference between any two revisions.
import type { JSX } from "preact";
import { useEffect } from "preact/hooks";
import type { Calls, Logged, Version } from "../../api";
import { instant, size } from "../../lib/format";
import { followedBy, type Loaded, useCall, useDelayedEpoch, usePages, useRecovery } from "../../lib/hooks";
import { integer, link } from "../../lib/route";
import { Badge, Table } from "../../parts/basics";
import { Await, Notice } from "../../parts/notice";
import { ChangeBadge } from "./changes";
import { Viewer, type ViewerProps } from "./viewer";

const ENDS = {
  more: "There may be older versions.",
  searchable: "To find versions from before a deletion, the whole history of the store is read.",
  compacted: "Older revisions have been compacted.",
  complete: "No older version is stored.",
};

/** The backup knows the time of a version, and the cluster its number and size. */
type Row = Partial<Logged & Version> & Pick<Version, "revision" | "until">;

/** Adds the times from the backup to the versions in the cluster, and the versions that are not among them. */
function merge(stored: Version[], logged: Logged[]): Row[] {
  const twins = stored.map((version) => logged.find(({ revision }) => revision === version.revision));
  return [
    ...stored.map((version, at) => ({
      ...version,
      time: twins[at]?.time,
      isDeletion: version.version === 0,
    })),
    ...logged
      .filter((change) => !twins.includes(change))
      .map((change) => ({ ...change, until: change.revision })),
  ];
}

function older({ end, before }: Calls["history"][1]): { before: number; search: boolean } | null {
  return end === "more" || end === "searchable" ? { before, search: end === "searchable" } : null;
}

interface Props extends ViewerProps {
  name: string;
  epoch: number;
  /** The revision in which the key was last written, or 0 if it does not exist. */
  latest: Loaded<number>;
  hasBackup: boolean;
}

export function History({ name: key, epoch, latest, hasBackup, ...viewer }: Props): JSX.Element {
  const { params, reveal } = viewer;
  const [reloads, reload] = useDelayedEpoch();
  const pages = usePages("history", { key, search: false }, older, epoch + reloads);
  const stored = pages.data?.flatMap((page) => page.versions) ?? [];
  const listed = stored[0]?.version ? stored[0].revision : 0;
  const isOutdated = pages.data !== undefined && latest.data !== undefined && latest.data !== listed;
  // A further page may need a search of the whole history, which only a click may start.
  const hasOnePage = pages.data?.length === 1;
  useEffect(() => {
    if (isOutdated && hasOnePage) reload();
  }, [isOutdated, hasOnePage, latest.data, reload]);
  useRecovery(latest, () => hasOnePage && reload());
  const logged = useCall("versions", hasBackup ? { key } : null, { epoch });
  const versions = merge(stored, logged.data ?? []);
  const last = pages.data?.at(-1);
  // Reading a version from the backup takes a replay, so none is chosen by default.
  const from = integer(params.from) || stored[1]?.revision;
  const to = integer(params.to) || stored[0]?.revision;
  const versionAt = (at = 0): Row | undefined =>
    versions.find(({ revision, until }) => revision <= at && at <= until);
  const request = (at?: number): Calls["value"][0] | null =>
    last && at
      ? { key, revision: versionAt(at)?.until ?? at, timeline: versionAt(at)?.timeline ?? 0, reveal }
      : null;
  const before = useCall("value", request(from));
  const after = useCall("value", request(to));
  const choose = (side: string, revision: number): void =>
    location.replace(link("keys", { ...params, from, to, [side]: revision }));
  const sides = [
    ["from", "From", from],
    ["to", "To", to],
  ] as const;
  return (
    <Await loaded={followedBy(pages, latest)}>
      {() =>
        last && (
          <>
            {versions.length > 0 && (
              <div class="above">
                <Table
                  label="Versions"
                  columns={["From", "To", "Revision", ...(hasBackup ? ["Time"] : []), "Change", "Size"]}
                >
                  {versions.map((version) => (
                    <tr key={`${version.timeline} ${version.revision}`}>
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
                            timeline: version.timeline,
                          })}
                        >
                          {version.revision}
                        </a>
                      </td>
                      {hasBackup && <td>{version.time && instant(version.time)}</td>}
                      <td>
                        {version.version !== undefined || version.isDeletion ? (
                          <ChangeBadge version={version.version ?? 0} />
                        ) : (
                          <Badge>in the backup</Badge>
                        )}
                      </td>
                      <td class="wide">
                        {!!version.version && size(version.size ?? 0)}
                        {version.isDeletion && (
                          <a
                            href={link("keys", {
                              prefix: params.prefix,
                              key,
                              revision: version.revision - 1,
                              timeline: version.timeline,
                            })}
                          >
                            Show the deleted value
                          </a>
                        )}
                      </td>
                    </tr>
                  ))}
                </Table>
              </div>
            )}
            {logged.problem && <Notice problem={logged.problem} retry={logged.retry} />}
            <div class="bar foot">
              <p>
                {!versions.length && "This key does not exist. "}
                {(versions.length > 0 || last.end !== "complete") && ENDS[last.end]}{" "}
                {isOutdated && "The key has changed since this list was read. "}
                {hasBackup && !logged.data && !logged.problem && "Reading the backup… "}
                {!versions.length && (
                  <a href={link("keys", { prefix: key, tab: "earlier" })}>
                    Look for deleted keys with this prefix
                  </a>
                )}
              </p>
              {(last.end === "more" || last.end === "searchable") && (
                <button onClick={pages.more}>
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
