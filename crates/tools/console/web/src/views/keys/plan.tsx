// The dialog that shows what a restore, an upload, a copy or a rename will write, and then its progress.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { Preview } from "../../api";
import { count } from "../../lib/format";
import { type Loaded, useLeaveWarning, useStream } from "../../lib/hooks";
import { useFixedRoute } from "../../lib/route";
import type { Parent } from "../../parts/basics";
import { Report } from "../../parts/code";
import { Dialog } from "../../parts/dialog";
import { Await } from "../../parts/notice";

interface Props extends Parent {
  title: string;
  subject?: string;
  verb: string;
  /** Missing while the choices, which are the children, are incomplete. */
  preview?: Loaded<Preview>;
  /** Returns whether the preview still holds. Is called before the plan is written. */
  verify?: () => Promise<boolean>;
  /** Gets whether a key was written. */
  onClose: (hasWritten: boolean) => void;
}

export function PlanDialog({ title, subject, verb, preview, verify, onClose, children }: Props): JSX.Element {
  const [confirmed, setConfirmed] = useState<{ plan: number }>();
  const [isVerifying, setVerifying] = useState(false);
  const run = useStream("apply", confirmed ?? null);
  const data = preview?.data;
  const isBusy = isVerifying || (Boolean(confirmed) && !run.data?.lines && !run.problem);
  useLeaveWarning(isBusy);
  useFixedRoute(isBusy);
  const retry = (): void => {
    setConfirmed(undefined);
    preview?.retry();
  };
  const close = (): void => onClose(Boolean(run.data?.written));
  const confirm = async (plan: number): Promise<void> => {
    setVerifying(true);
    if (!verify || (await verify())) setConfirmed({ plan });
    setVerifying(false);
  };
  return (
    <Dialog title={title} onClose={close}>
      {subject && <p class="data">{subject}</p>}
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
        <fieldset disabled={isVerifying}>
          {children}
          {preview && <Await loaded={preview}>{({ lines }) => <Lines lines={lines} />}</Await>}
        </fieldset>
      )}
      <div class="actions">
        <button name="cancel" disabled={isBusy} onClick={close}>
          {confirmed ? "Close" : "Cancel"}
        </button>
        {!confirmed && data && data.writes > 0 && (
          // The second half of a double click is no confirmation.
          <button
            class="primary good"
            disabled={isVerifying}
            onClick={({ detail }) => detail <= 1 && void confirm(data.plan)}
          >
            {verb} {count(data.writes, "key")}
          </button>
        )}
      </div>
    </Dialog>
  );
}

function Lines({ lines }: Pick<Preview, "lines">): JSX.Element {
  return (
    <>
      {lines.length > 1 && <Report label="Preview" lines={lines.slice(0, -1)} />}
      {lines.some((line) => line.startsWith("Warning")) && (
        <p class="notice warning">The preview ends with warnings.</p>
      )}
      <p role="status">{lines.at(-1)}</p>
    </>
  );
}
