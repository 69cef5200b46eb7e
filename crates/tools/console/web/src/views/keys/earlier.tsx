// The earlier changes below a prefix, with links to the state before each of them.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { count, instant, relative } from "../../lib/format";
import { useCall } from "../../lib/hooks";
import { link, type ViewProps } from "../../lib/route";
import { Badge, Empty, Path, Prose, Table } from "../../parts/basics";
import { Await, ReadAt } from "../../parts/notice";
import { FolderActions } from "./folder";
import { momentOf, sameTree } from "./moment";
import { Restore } from "./restore";

interface Props extends ViewProps {
  folder: string;
  epoch: number;
  refresh: () => void;
}

const whole = (namespace: string): string => link("keys", { namespace, tab: "earlier" });

export function Earlier({ folder, params, session, epoch, refresh }: Props): JSX.Element {
  const { prefix, namespace, tab } = params;
  const moment = momentOf(params);
  const [fromBackup, setFromBackup] = useState(session.hasBackup);
  // Reading the history is too much work for each click on a folder.
  const isListed = tab === "earlier";
  const loaded = useCall("groups", isListed ? { prefix: folder, namespace, fromBackup } : null, { epoch });
  return (
    <>
      <div class="bar">
        <h2>
          {namespace ? (
            `Namespace ${namespace}`
          ) : folder ? (
            <Path
              path={folder}
              href={(folder) => link("keys", { ...sameTree(params), prefix: "", folder, tab })}
            />
          ) : (
            "All keys"
          )}
          {moment.revision > 0 && ` at revision ${moment.revision}`}
        </h2>
        {session.hasBackup && isListed && (
          <label>
            <input type="checkbox" checked={fromBackup} onChange={() => setFromBackup(!fromBackup)} /> From
            the backup
          </label>
        )}
        {session.mode !== "snapshot" && (
          <a class="button" href={link("keys", { prefix, folder })}>
            Live changes
          </a>
        )}
        {!namespace && <FolderActions folder={folder} moment={moment} session={session} refresh={refresh} />}
        <Restore
          target={{ key: folder, isPrefix: true, namespace, ...moment }}
          session={session}
          refresh={refresh}
        />
      </div>
      {!isListed ? (
        <Empty>
          Choose a key to see its value and history.
          <a href={link("keys", { ...params, tab: "earlier" })}>Earlier changes</a>
        </Empty>
      ) : (
        <Await loaded={loaded}>
          {({ groups, omitted, extent }) => (
            <>
              {groups.length ? (
                <Table
                  label="Earlier changes"
                  columns={[
                    "Revisions",
                    ...(fromBackup ? ["Time"] : []),
                    "Keys",
                    "State before",
                    "First key",
                  ]}
                >
                  {groups.map(({ first: { key, revision, timeline, time }, last, summary, ...group }, at) => (
                    <tr key={at}>
                      <td>{last > revision ? `${revision}–${last}` : revision}</td>
                      {fromBackup && <td>{time && instant(time)}</td>}
                      <td>
                        <Badge tone={summary.endsWith("written") ? "plain" : "critical"}>{summary}</Badge>
                      </td>
                      <td>
                        <a
                          href={link("keys", { prefix, folder, namespace, tab, at: revision - 1, timeline })}
                        >
                          Show revision {revision - 1}
                        </a>
                      </td>
                      <td class="wide data">
                        {relative(key, folder)}
                        {group.namespace && !namespace && (
                          <>
                            {" "}
                            <a href={whole(group.namespace)}>Whole namespace</a>
                          </>
                        )}
                      </td>
                    </tr>
                  ))}
                </Table>
              ) : (
                <Empty>
                  No changes were found.
                  {!namespace && /^[a-z0-9-]+$/.test(folder) && (
                    <a href={whole(folder)}>Look for a Kubernetes namespace of this name</a>
                  )}
                </Empty>
              )}
              <p class="foot">
                <Prose text={extent} />{" "}
                {omitted > 0 && `Left out: ${count(omitted, "older and smaller row")}.`}{" "}
                <ReadAt {...loaded} />
              </p>
            </>
          )}
        </Await>
      )}
    </>
  );
}
