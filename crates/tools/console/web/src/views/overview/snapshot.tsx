// The overview of a snapshot file.
import type { JSX } from "preact";
import type { Problem, SnapshotState } from "../../api";
import { size, whole } from "../../lib/format";
import { link } from "../../lib/route";
import { Card, Stat, Table } from "../../parts/basics";
import { Notice } from "../../parts/notice";

const DAMAGED: Problem = {
  problem: "The file does not match its checksum, so keys and values may be wrong.",
  advice: "Use another backup if you have one.",
};

export function Snapshot({ state }: { state: SnapshotState }): JSX.Element {
  return (
    <>
      {state.isIntact === false && <Notice problem={DAMAGED} />}
      <dl class="stats">
        {state.isIntact === null ? (
          <Stat label="Checksum" value="None">
            The database of a member may lack the last changes in its log
          </Stat>
        ) : (
          <Stat
            label="Checksum"
            value={state.isIntact ? "Correct" : "Wrong"}
            tone={state.isIntact ? "good" : "critical"}
          >
            SHA-256 of the file
          </Stat>
        )}
        <Stat label="Revision" value={String(state.revision)}>
          History from revision {state.oldestRevision}
        </Stat>
        <Stat label="Keys" value={whole(state.keys)}>
          <a href={link("keys")}>Browse them</a>
        </Stat>
        <Stat label="Database" value={size(state.size)}>
          {size(state.used)} in use
        </Stat>
      </dl>
      <Card title="Members when the snapshot was saved">
        <Table label="Members" columns={["Member", "ID", "Role", "Peer URLs"]}>
          {state.members.map(({ id, name, isLearner, peerUrls }) => (
            <tr key={id}>
              <td>
                <strong>{name}</strong>
              </td>
              <td>
                <code>{id}</code>
              </td>
              <td>{isLearner ? "learner" : "voter"}</td>
              <td>{peerUrls.join(", ")}</td>
            </tr>
          ))}
        </Table>
      </Card>
    </>
  );
}
