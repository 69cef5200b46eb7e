// Restores a version or a folder, after the preview of `etcdctl revert`.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { RestoreOption, RestoreTarget } from "../../api";
import { useCall } from "../../lib/hooks";
import { link } from "../../lib/route";
import { mayChange, mayChangeBelow, type Session } from "../../lib/session";
import { Checkbox } from "../../parts/basics";
import { PlanDialog } from "./plan";

/** A button, if the target is in the past and the user may change it. */
export function Restore({
  target,
  exists = true,
  session,
  refresh,
}: {
  target: RestoreTarget;
  /** Without it, only a dialog that is open stays. */
  exists?: boolean;
  session: Session;
  refresh: () => void;
}): JSX.Element | null {
  const [chosen, setChosen] = useState<RestoreTarget>();
  const close = (): void => {
    setChosen(undefined);
    refresh();
  };
  if (!target.revision || !(target.namespace ? mayChangeBelow(session, "") : mayChange(session, target)))
    return null;
  return (
    <>
      {exists && <button onClick={() => setChosen(target)}>Restore</button>}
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
  const preview = useCall("preview", { ...target, ...options });
  const namespace = preview.data?.namespace;
  const labels: [RestoreOption, string][] = [
    ["overwrite", "Replace values that are different now (--overwrite)"],
    ["delete", "Delete keys that did not exist then (--delete)"],
    ["withoutLeases", "Write keys whose lease has ended (--without-leases)"],
    ["locks", "Write keys that are named like locks (--locks)"],
  ];
  return (
    <PlanDialog
      title={`Restore revision ${target.revision}`}
      subject={target.namespace ? `Namespace ${target.namespace}` : target.key || "All keys"}
      verb="Restore"
      preview={preview}
      onClose={onClose}
    >
      {namespace && !target.namespace && (
        <a href={link("keys", { namespace, tab: "earlier" })} onClick={onClose}>
          Restore the whole namespace instead
        </a>
      )}
      <div class="options">
        {labels.map(([name, label]) => (
          <Checkbox key={name} isOn={options[name]} set={(isOn) => setOptions({ ...options, [name]: isOn })}>
            {label}
          </Checkbox>
        ))}
      </div>
    </PlanDialog>
  );
}
