// The state of the cluster at a glance.
import type { JSX } from "preact";
import type { Backup, ClusterState, Latency, Rate } from "../../api";
import { count, duration, latency, percent, rate, size, whole } from "../../lib/format";
import { useCall, useSecondsSince } from "../../lib/hooks";
import type { ViewProps } from "../../lib/route";
import { Prose, Stat, type Tone } from "../../parts/basics";
import { type Age, Await } from "../../parts/notice";
import { Plot, type Series } from "../../parts/plot";
import { Findings } from "./findings";
import { Members } from "./members";
import { Snapshot } from "./snapshot";

/** An older sample means that a member hangs. */
const SAMPLE_AGE_MAX_S = 5;

export function Overview({ session }: ViewProps): JSX.Element {
  const loaded = useCall("overview", {}, { intervalMs: session.mode === "snapshot" ? 0 : 2000 });
  return (
    <Await loaded={loaded}>
      {(state) =>
        state.kind === "snapshot" ? (
          <Snapshot state={state} />
        ) : (
          <>
            <Summary {...state} isStale={loaded.isStale} readAt={loaded.readAt} />
            <Findings findings={state.findings} isStale={loaded.isStale || areFindingsDoubtful(state)} />
            <Members
              members={state.members}
              staleAge={!loaded.isStale && state.age > SAMPLE_AGE_MAX_S ? state.age : undefined}
            />
            <Plots {...state} />
          </>
        )
      }
    </Await>
  );
}

/** A sample takes long during an outage. Its findings then still hold, but the lack of any proves nothing. */
function areFindingsDoubtful({ age, findings, areFindingsStale }: ClusterState): boolean {
  return areFindingsStale || (findings.length === 0 && age > SAMPLE_AGE_MAX_S);
}

function health({ age, members, findings, areFindingsStale }: ClusterState): [string, Tone] {
  const worst = areFindingsStale ? undefined : (findings[0]?.severity ?? "note");
  if (worst === "critical") return ["Needs attention", worst];
  if (worst === "warning") return ["Has warnings", worst];
  if (members.some(({ status }) => !status)) return ["Needs attention", "critical"];
  const hasLeader = members.some(({ status }) => status?.role === "leader");
  return worst && hasLeader && age <= SAMPLE_AGE_MAX_S ? ["Healthy", "good"] : ["Unknown", "plain"];
}

function Summary({ isStale, readAt, ...state }: ClusterState & Age): JSX.Element {
  const age = state.age + useSecondsSince(readAt);
  if (isStale) {
    return (
      <dl class="stats">
        <Stat label="Cluster" value="Unknown" tone="plain">
          <Prose text="`etcdctl status` asks the members directly" />
        </Stat>
      </dl>
    );
  }

  const { members, backup } = state;
  const up = members.flatMap(({ name, status }) => (status ? [{ name, ...status }] : []));
  // A leader that is cut off does not know that the others have a new one.
  const [leader] = up.filter(({ role }) => role === "leader").sort((a, b) => b.term - a.term);
  const [largest] = up.toSorted((a, b) => b.size - a.size);
  const [verdict, tone] = health(state);
  return (
    <dl class="stats">
      <Stat label="Cluster" value={verdict} tone={tone}>
        {up.length} of {count(members.length, "member")} responding {duration(age)} ago
      </Stat>
      <Stat label="Leader" value={leader?.name ?? "–"}>
        {leader ? `Term ${whole(leader.term)}, revision ${leader.revision}` : "No leader responds"}
      </Stat>
      <Stat label="Database" value={largest ? size(largest.size) : "–"}>
        {largest?.quota ? `${percent(largest.size / largest.quota)} of the quota` : "The quota is not known"}
      </Stat>
      <BackupStat {...backup} />
    </dl>
  );
}

function BackupStat({ state, lag, base, failures }: Backup): JSX.Element {
  const failed = failures ? `, ${count(failures, "failed attempt")}` : "";
  const texts: Record<Backup["state"], [string, string, Tone?]> = {
    unknown: ["–", "No member serves its metrics"],
    unsupported: ["Not available", "For Go etcd, use `etcdctl snapshot save`"],
    off: ["Off", "Start the members with `--backup-url`"],
    starting: ["Starting", "The first base is being written", "note"],
    running: [
      "Running",
      `Up to ${duration(lag)} behind, base ${duration(Date.now() / 1000 - base)} old${failed}`,
      "good",
    ],
    failing: ["Failing", `${duration(lag)} behind${failed}; see the leader's log`, "critical"],
  };
  const [value, detail, tone] = texts[state];
  return (
    <Stat label="Continuous backup" value={value} tone={tone}>
      <Prose text={detail} />
    </Stat>
  );
}

function Plots({ members, points }: ClusterState): JSX.Element {
  const times = points.map(({ time }) => time);
  const total = (name: string, field: Rate): Series => ({
    name,
    values: points.map(({ members }) =>
      members.length ? members.reduce((sum, load) => sum + load[field], 0) : null,
    ),
  });
  const plot = (title: string, hint: string, field: Latency): JSX.Element => {
    const series = members.map(({ id, name }) => ({
      name,
      values: points.map((point) => point.members.find((load) => load.id === id)?.[field] ?? null),
    }));
    return <Plot title={title} hint={hint} times={times} series={series} format={latency} />;
  };
  const has = (field: Latency): boolean =>
    points.some(({ members }) => members.some((load) => load[field] !== null));
  return (
    <div class="plots">
      <Plot
        title="Requests"
        hint="all members"
        times={times}
        series={[total("Reads", "reads"), total("Writes and txns", "writes"), total("Other", "others")]}
        format={rate}
      />
      {has("probe") && !has("latency")
        ? plot("Read latency", "measured by the console; the members report none", "probe")
        : plot("Request latency", "99th percentile", "latency")}
      {plot("Log syncs", "99th percentile", "sync")}
      {plot("Database commits", "99th percentile", "commit")}
    </div>
  );
}
