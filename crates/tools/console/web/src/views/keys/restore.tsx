// Restores a version or a folder, after the preview of `etcdctl revert`.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { RestoreOption, RestoreTarget, Session } from "../../api";
import { count } from "../../lib/format";
import { useCall, useLeaveWarning, useStream } from "../../lib/hooks";
import { link } from "../../lib/route";
import { Report } from "../../parts/code";
import { Await } from "../../parts/notice";
import { Dialog } from "./write";

/** A button, if the target is in the past and the console may write. */
export function Restore({
  target,
  session,
  refresh,
}: {
  target: RestoreTarget;
  session: Session;
  refresh: () => void;
}): JSX.Element | null {
  const [chosen, setChosen] = useState<RestoreTarget>();
  const close = (): void => {
    setChosen(undefined);
    refresh();
  };
  if (session.mode !== "writable" || !target.revision) return null;
  return (
    <>
      <button onClick={() => setChosen(target)}>Restore</button>
      {chosen && <Steps target={chosen} onClose={close} />}
    </>
  );
}

function Steps({ target, onClose }: { target: RestoreTarget; onClose: () => void }): JSX.Element {
  // Whoever chooses one version wants to replace the current one.
  const [options, setOptions] = useState({
    overwrite: !target.isPrefix,
    delete: false,
    withoutLeases: false,
    locks: false,
  });
  const [confirmed, setConfirmed] = useState<{ plan: number }>();
  const preview = useCall("preview", { ...target, ...options });
  const run = useStream("restore", confirmed ?? null);
  const { data } = preview;
  const isBusy = Boolean(confirmed) && !run.data?.lines && !run.problem;
  useLeaveWarning(isBusy);
  const labels: [RestoreOption, string][] = [
    ["overwrite", "Replace values that are different now (--overwrite)"],
    ["delete", "Delete keys that did not exist then (--delete)"],
    ["withoutLeases", "Write keys whose lease has ended (--without-leases)"],
    ["locks", "Write keys that are named like locks (--locks)"],
  ];
  const toggle = (name: RestoreOption): void =>
    setOptions({
      ...options,

      [name]: !options[name],
    });
  const retry = (): void => {
    setConfirmed(undefined);
    preview.retry();
  };
  return (
    <Dialog title={`Restore revision ${target.revision}`} onClose={onClose}>
      <p class="data">{target.namespace ? `Namespace ${target.namespace}` : target.key || "All keys"}</p>
      {data?.namespace && !target.namespace && !confirmed && (
        <a href={link("keys", { namespace: data.namespace, tab: "earlier" })} onClick={onClose}>
          Restore the whole namespace instead
        </a>
      )}
      {confirmed ? (
        <Await loaded={{ ...run, retry }}>
          {({ done, lines }) =>
            lines ? (
              <Report label="Outcome" lines={lines} />
            ) : (
              <progress aria-label="Written keys" value={done} max={data?.writes} />
            )
          }
        </Await>
      ) : (
        <>
          <div class="options">
            {labels.map(([name, label]) => (
              <label key={name}>
                <input type="checkbox" checked={options[name]} onChange={() => toggle(name)} />
                {label}
              </label>
            ))}
          </div>
          <Await loaded={preview}>
            {({ lines }) => (
              <>
                {lines.length > 1 && <Report label="Preview" lines={lines.slice(0, -1)} />}
                {lines.some((line) => line.startsWith("Warning")) && (
                  <p class="notice warning">The preview ends with warnings.</p>
                )}
                <p role="status">{lines.at(-1)}</p>
              </>
            )}
          </Await>
        </>
      )}
      <div class="actions">
        <button name="cancel" disabled={isBusy} onClick={onClose}>
          {confirmed ? "Close" : "Cancel"}
        </button>
        {!confirmed && data && data.writes > 0 && (
          // The second half of a double click is no confirmation.
          <button
            class="primary good"
            onClick={({ detail }) => detail <= 1 && setConfirmed({ plan: data.plan })}
          >
            Restore {count(data.writes, "key")}
          </button>
        )}
      </div>
    </Dialog>
  );
}
