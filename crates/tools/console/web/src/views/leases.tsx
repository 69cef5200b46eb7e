// Leases with their time left and their keys.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { Lease, Step } from "../api";
import { duration, whole } from "../lib/format";
import { useCall } from "../lib/hooks";
import { integer, link, type ViewProps } from "../lib/route";
import { mayAdminister } from "../lib/session";
import { Card, Empty, Meter, Table } from "../parts/basics";
import { Await, Notice } from "../parts/notice";
import { StepButton, StepDialog } from "./admin";

interface Props {
  offset: number;
  intervalMs: number;
  timeTitle: string;
}

export function Leases({ params: { id, offset }, session }: ViewProps): JSX.Element {
  const timing =
    session.mode === "snapshot"
      ? { intervalMs: 0, timeTitle: "Time left after a restore" }
      : { intervalMs: 3000, timeTitle: "Time left" };
  return id ? (
    <Single id={id} mayRevoke={mayAdminister(session)} offset={integer(offset)} {...timing} />
  ) : (
    <List offset={integer(offset)} {...timing} />
  );
}

function List({ offset, intervalMs, timeTitle }: Props): JSX.Element {
  const search = (
    <input
      type="search"
      aria-label="Find a lease by ID"
      placeholder="Lease ID, then Enter"
      onKeyDown={({ key, currentTarget }) =>
        key === "Enter" && location.assign(link("leases", { id: currentTarget.value }))
      }
    />
  );
  return (
    <Card title="Leases" tools={search}>
      <Await loaded={useCall("leases", { offset }, { intervalMs })}>
        {({ leases, total, pageSize }) =>
          total ? (
            <>
              <Table label="Leases" columns={["ID", timeTitle, "Keys"]}>
                {leases.map((lease) => (
                  <tr key={lease.id}>
                    <td>
                      <a href={link("leases", { id: lease.id })}>
                        <code>{lease.id}</code>
                      </a>
                    </td>
                    <td>
                      <TimeLeft {...lease} />
                    </td>
                    <td class="wide attached">
                      {lease.keys.map((key) => (
                        <div key={key}>
                          <a class="data" href={link("keys", { key })}>
                            {key}
                          </a>
                        </div>
                      ))}
                      {lease.count > lease.keys.length && (
                        <a href={link("leases", { id: lease.id })}>
                          and {whole(lease.count - lease.keys.length)} more
                        </a>
                      )}
                      {!lease.count && <span class="muted">{lease.keysProblem?.problem ?? "none"}</span>}
                    </td>
                  </tr>
                ))}
              </Table>
              <Pager offset={offset} total={total} pageSize={pageSize} />
            </>
          ) : (
            <Empty>There are no leases.</Empty>
          )
        }
      </Await>
    </Card>
  );
}

function Single({
  id,
  mayRevoke,
  offset,
  intervalMs,
  timeTitle,
}: Props & { id: string; mayRevoke: boolean }): JSX.Element {
  const [step, setStep] = useState<Step>();
  const loaded = useCall("lease", { id, offset }, { intervalMs });
  const lease = loaded.data?.lease;
  const close = (isDone: boolean): void => {
    setStep(undefined);
    if (isDone) loaded.retry();
  };
  return (
    <Card
      title={`Lease ${lease?.id ?? id}`}
      tools={
        <>
          {mayRevoke && lease && <StepButton step={{ action: "revokeLease", id: lease.id }} open={setStep} />}
          <a class="button" href={link("leases")}>
            All leases
          </a>
        </>
      }
    >
      {step && <StepDialog step={step} onClose={close} />}
      <Await loaded={loaded}>
        {({ lease, pageSize }) =>
          lease ? (
            <>
              <dl class="facts">
                <div>
                  <dt>{timeTitle}</dt>
                  <dd>
                    <TimeLeft {...lease} />
                  </dd>
                </div>
              </dl>
              {lease.keysProblem ? (
                <Notice problem={lease.keysProblem} />
              ) : lease.count ? (
                <>
                  <Table label="Keys" columns={["Key"]}>
                    {lease.keys.map((key) => (
                      <tr key={key}>
                        <td>
                          <a class="data" href={link("keys", { key })}>
                            {key}
                          </a>
                        </td>
                      </tr>
                    ))}
                  </Table>
                  <Pager id={id} offset={offset} total={lease.count} pageSize={pageSize} />
                </>
              ) : (
                <Empty>No key is attached to this lease.</Empty>
              )}
            </>
          ) : (
            <Empty>This lease has ended, or has never existed.</Empty>
          )
        }
      </Await>
    </Card>
  );
}

function TimeLeft({ left, granted }: Lease): JSX.Element {
  return (
    <>
      {duration(left)} <span class="muted">of {duration(granted)}</span>
      <Meter share={left / granted} />
    </>
  );
}

function Pager({
  id,
  offset,
  total,
  pageSize,
}: {
  id?: string;
  offset: number;
  total: number;
  pageSize: number;
}): JSX.Element {
  const end = Math.min(total, offset + pageSize);
  return (
    <div class="bar foot">
      <p>
        {offset < end ? `${whole(offset + 1)} to ${whole(end)}` : "None"} of {whole(total)}
      </p>
      {offset > 0 && (
        <a
          class="button"
          href={link("leases", { id, offset: Math.max(0, Math.min(offset, total) - pageSize) })}
        >
          Previous
        </a>
      )}
      {end < total && (
        <a class="button" href={link("leases", { id, offset: end })}>
          Next
        </a>
      )}
    </div>
  );
}
