// Use and limit of the fullest prefix quotas that apply within or to a prefix.
import type { JSX } from "preact";
import { percent, size } from "../../lib/format";
import { useCall } from "../../lib/hooks";
import { link } from "../../lib/route";
import { Card, Meter, Table } from "../../parts/basics";
import { Stale } from "../../parts/notice";

const ROWS_MAX = 10;

export function Quotas({ within }: { within: string }): JSX.Element | null {
  const loaded = useCall("quotas", {}, { intervalMs: 5000 });
  const { data = [] } = loaded;
  const quotas = data.filter(({ prefix }) => prefix.startsWith(within) || within.startsWith(prefix));
  if (!quotas.length) return null;
  return (
    <Card title="Fullest prefix quotas">
      <Stale {...loaded} />
      <Table label="Prefix quotas" columns={["Prefix", "Use and limit", "Without history", "Pattern"]}>
        {quotas.slice(0, ROWS_MAX).map(({ prefix, pattern, used_bytes, live_bytes, limit_bytes }) => {
          const share = used_bytes / Math.max(1, limit_bytes);
          return (
            <tr key={prefix}>
              <td class="wide">
                <a class="data" href={link("space", { prefix })}>
                  {prefix}
                </a>
              </td>
              <td>
                {size(used_bytes)} of {size(limit_bytes)} ({percent(share)})
                <Meter share={share} tone={share < 0.8 ? "good" : "critical"} />
              </td>
              <td>{size(live_bytes)}</td>
              <td>{pattern}</td>
            </tr>
          );
        })}
      </Table>
    </Card>
  );
}
