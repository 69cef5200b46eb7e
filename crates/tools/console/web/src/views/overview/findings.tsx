// The findings of `etcdctl diagnostic`.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { Finding } from "../../api";
import { count } from "../../lib/format";
import { useCall } from "../../lib/hooks";
import { Badge, Card, Prose } from "../../parts/basics";
import { Await } from "../../parts/notice";

export function Findings({ findings, isStale }: { findings: Finding[]; isStale: boolean }): JSX.Element {
  const [comparisons, setComparisons] = useState(0);
  const compare = (
    <button
      title="Each member reads its whole database for this"
      onClick={() => setComparisons(comparisons + 1)}
    >
      Compare the members' data
    </button>
  );
  return (
    <Card title="Findings" tools={compare}>
      <List
        findings={isStale ? [] : findings}
        otherwise={isStale ? "Waiting for a new diagnosis…" : "No problems found."}
      />
      {comparisons > 0 && <Comparison key={comparisons} />}
    </Card>
  );
}

function Comparison(): JSX.Element {
  return (
    <Await loaded={useCall("compare", {})}>
      {({ findings, members, revision }) => (
        <List
          findings={findings}
          otherwise={
            members > 1
              ? `${count(members, "member")} have the same data up to revision ${revision}.`
              : "Nothing was compared: that takes two voting members that respond."
          }
        />
      )}
    </Await>
  );
}

function List({ findings, otherwise }: { findings: Finding[]; otherwise: string }): JSX.Element {
  return (
    <ul class="findings">
      {findings.map(({ severity, problem, advice }, at) => (
        <li key={at}>
          <Badge tone={severity}>{severity}</Badge>
          <div>
            <strong>{problem}</strong>
            <p class="muted">
              <Prose text={advice} />
            </p>
          </div>
        </li>
      ))}
      {!findings.length && <li>{otherwise}</li>}
    </ul>
  );
}
