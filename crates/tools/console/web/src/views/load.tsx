// The heaviest clients, prefixes and methods, as in `etcdctl top`.
import type { JSX } from "preact";
import type { LoadRow, Rates } from "../api";
import { latency, rate, size } from "../lib/format";
import { useCall } from "../lib/hooks";
import { link, type ViewProps } from "../lib/route";
import { Card, Choice, Empty, Table } from "../parts/basics";
import { Await } from "../parts/notice";

const ROWS_MAX = 10;
/** Upper bounds of the console's own polling, per second. Most of its bytes are the metrics for the overview. */
const POLLING_REQUESTS_MAX = 40;
const POLLING_BYTES_MAX = 1_000_000;
const COLUMNS = ["Requests", "Errors", "Delayed", "Received", "Sent", "Keys", "Events", "Mean", "Longest"];
const NONE = "–";
const ORDERS = [
  { id: "weight", title: "Weight", value: weightAfterPolling },
  { id: "requests", title: "Requests", value: (rates: Rates) => rates.requests },
  { id: "bytes", title: "Bytes", value: (rates: Rates) => rates.received_bytes + rates.sent_bytes },
  { id: "keys", title: "Keys", value: (rates: Rates) => rates.keys },
  { id: "events", title: "Events", value: (rates: Rates) => rates.events },
] as const;

/** Ranks light traffic that touches no keys last, because the console's own polling would outweigh a slow writer. */
function weightAfterPolling({ weight, requests, sent_bytes, keys, events, errors, delayed }: Rates): number {
  const isLight = requests < POLLING_REQUESTS_MAX && sent_bytes < POLLING_BYTES_MAX;
  const isPolling = isLight && !keys && !events && !errors && !delayed;
  // The negative values keep their order among themselves.
  return isPolling ? -1 / (1 + weight) : weight;
}

export function Load({ params: { by }, session }: ViewProps): JSX.Element {
  const { id, value } = ORDERS.find(({ id }) => id === by) ?? ORDERS[0];
  const loaded = useCall("load", session.mode === "snapshot" ? null : {}, { intervalMs: 2000 });
  if (session.mode === "snapshot") return <Empty>A snapshot has no load.</Empty>;
  const first = (rows: LoadRow[]): LoadRow[] =>
    [...rows].sort((a, b) => value(b.per_second) - value(a.per_second)).slice(0, ROWS_MAX);
  const orders = (
    <Choice
      label="Order"
      options={ORDERS.map(({ id, title }) => [id, title])}
      current={id}
      href={(by) => link("load", { by })}
    />
  );
  return (
    <Await loaded={loaded}>
      {({ notes, clients, prefixes, writes, methods }) => (
        <>
          <Card title="Load of the last seconds" tools={orders}>
            {notes.map((note) => (
              <p key={note} class="notice note">
                {note}
              </p>
            ))}
          </Card>
          <Rows title="Clients" kind="Client" rows={first(clients)} />
          <Rows title="Prefixes" kind="Prefix" rows={first(prefixes)} />
          <Rows title="Writes seen by a watch" kind="Prefix" rows={first(writes ?? [])} />
          <Rows title="Methods" kind="Method" rows={first(methods)} />
        </>
      )}
    </Await>
  );
}

function Rows({ title, kind, rows }: { title: string; kind: string; rows: LoadRow[] }): JSX.Element | null {
  if (!rows.length) return null;
  return (
    <Card title={title}>
      <Table label={title} columns={[kind, ...COLUMNS]}>
        {rows.map((row) => (
          <tr key={`${row.name}@${row.address}`}>
            <td class="wide">
              {kind === "Prefix" ? (
                <a class="data" href={link("keys", { prefix: row.name })}>
                  {row.name || "(no prefix)"}
                </a>
              ) : (
                <span class="data">{[row.name, row.address].filter(Boolean).join("@")}</span>
              )}
            </td>
            {cells(row).map((cell, at) => (
              <td key={at} class={cell === NONE ? "measure none" : "measure"} data-title={COLUMNS[at]}>
                {cell}
              </td>
            ))}
          </tr>
        ))}
      </Table>
    </Card>
  );
}

function cells({ per_second: rates, counts }: LoadRow): string[] {
  const show = (format: (value: number) => string, ...values: number[]): string[] =>
    values.map((value) => (value ? format(value) : NONE));
  return [
    ...show(rate, rates.requests, rates.errors, rates.delayed),
    ...show((bytes) => `${size(bytes)}/s`, rates.received_bytes, rates.sent_bytes),
    ...show(rate, rates.keys, rates.events),
    ...show(
      (us) => latency(us / 1e6),
      counts.timed && counts.latency_sum_us / counts.timed,
      counts.latency_max_us,
    ),
  ];
}
