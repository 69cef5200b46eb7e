// The table of members.
import type { JSX } from "preact";
import type { Member, Status } from "../../api";
import { count, date, duration, size, whole } from "../../lib/format";
import { Badge, Card, Meter, Table, type Tone } from "../../parts/basics";

const ROLES: Partial<Record<string, Tone>> = { leader: "good", learner: "note", "no leader": "critical" };

/** `staleAge` is the age of the sample in seconds, if that is too old. */
export function Members({ members, staleAge }: { members: Member[]; staleAge?: number }): JSX.Element {
  return (
    <Card title="Members">
      {staleAge !== undefined && (
        <p class="notice warning stale" role="status">
          This may be out of date. The members were asked {duration(staleAge)} ago.
        </p>
      )}
      <Table
        label="Members"
        columns={["Member", "Role", "Version", "Lag", "Size and quota", "Certificate ends"]}
      >
        {members.map(({ id, name, endpoint, status, error }) => (
          <tr key={id + endpoint}>
            <td title={`ID ${id}`}>
              <strong>{name}</strong>
              <small>{endpoint}</small>
            </td>
            {status ? (
              <Cells {...status} />
            ) : (
              <>
                <td>
                  <Badge tone="critical">
                    {error?.startsWith("etcdserver: ") ? "refused" : "no response"}
                  </Badge>
                </td>
                <td colSpan={4} class="wide">
                  {error}
                </td>
              </>
            )}
          </tr>
        ))}
      </Table>
    </Card>
  );
}

function Cells(status: Status): JSX.Element {
  const { role, quota, lag, certificate } = status;
  const share = quota ? status.size / quota : 0;
  const days = ((certificate?.end ?? 0) - Date.now() / 1000) / 86400;
  return (
    <>
      <td>
        <Badge tone={ROLES[role]}>{role}</Badge>
      </td>
      <td>
        {status.version}
        <small>{status.product}</small>
      </td>
      <td>
        {whole(lag)} {lag === 1 ? "entry" : "entries"}
      </td>
      <td>
        {size(status.size)}
        {quota && ` of ${size(quota)}`}
        <span class="muted">, {size(status.used)} in use</span>
        {quota && <Meter share={share} tone={share < 0.8 ? "good" : "critical"} />}
      </td>
      <td title={certificate?.file}>
        {certificate ? (
          <>
            {date(certificate.end)}
            <small>{days < 0 ? "expired" : `in ${count(Math.round(days), "day")}`}</small>
          </>
        ) : (
          <span class="muted">none seen</span>
        )}
      </td>
    </>
  );
}
