// The button and the dialog for one change of access. It shows the equal command before anything is changed.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { Problem, Step } from "../api";
import { call } from "../lib/client";
import { useCall } from "../lib/hooks";
import { Checkbox, Field } from "../parts/basics";
import { Confirm, Dialog } from "../parts/dialog";
import { Await, Notice } from "../parts/notice";

const TITLES: Record<Step["action"], string> = {
  addUser: "Add user",
  deleteUser: "Delete user",
  setPassword: "Set password",
  grantRole: "Grant role",
  revokeRole: "Revoke role",
  addRole: "Add role",
  deleteRole: "Delete role",
  grantPrefix: "Grant prefix",
  revokePermission: "Revoke permission",
  revokeLease: "Revoke lease",
};
/** The steps that begin with a form. */
const ASKING: Step["action"][] = ["addUser", "setPassword", "grantRole", "addRole", "grantPrefix"];
const ACCESS = { read: "read", write: "write", readwrite: "read and write" };
const MISMATCH: Problem = { problem: "The passwords differ.", advice: "Type both again." };
/** The limit of bcrypt. */
const PASSWORD_BYTES_MAX = 72;
const TOO_LONG: Problem = {
  problem: `The password has more than ${PASSWORD_BYTES_MAX} bytes.`,
  advice: "Choose a shorter one. A letter outside ASCII takes several bytes.",
};

function checkPassword(password: string, repeated: string): Problem | undefined {
  if (password !== repeated) return MISMATCH;
  return new TextEncoder().encode(password).length > PASSWORD_BYTES_MAX ? TOO_LONG : undefined;
}

interface Props {
  /** The form begins with these values. */
  step: Step;
  /** Those that can be granted. */
  roles?: string[];
  /** Gets whether the step was done. */
  onClose: (isDone: boolean) => void;
}

export function StepButton({
  step,
  text = TITLES[step.action],
  subject,
  open,
}: {
  step: Step;
  text?: string;
  /** Tells the buttons of several rows apart. */
  subject?: string;
  open: (step: Step) => void;
}): JSX.Element {
  const label = subject && `${TITLES[step.action]} ${subject}`;
  return (
    <button class={subject && "small"} aria-label={label} title={label} onClick={() => open(step)}>
      {text}
    </button>
  );
}

export function StepDialog({ step: first, roles = [], onClose }: Props): JSX.Element {
  const asks = ASKING.includes(first.action);
  const [step, setStep] = useState(first);
  const [password, setPassword] = useState("");
  const [repeated, setRepeated] = useState("");
  const [problem, setProblem] = useState<Problem>();
  const [isReady, setReady] = useState(!asks);
  const needsPassword = step.action === "setPassword" || (step.action === "addUser" && step.hasPassword);
  const described = useCall("describeStep", isReady ? step : null);
  const title = TITLES[step.action];
  const cancel = (): void => onClose(false);
  const submit = (event: Event): void => {
    event.preventDefault();
    const problem = needsPassword ? checkPassword(password, repeated) : undefined;
    setProblem(problem);
    setReady(!problem);
  };
  const cancelButton = (
    <button type="button" name="cancel" onClick={cancel}>
      Cancel
    </button>
  );

  return (
    <Dialog title={title} onClose={cancel}>
      {isReady ? (
        <>
          <Await loaded={described}>
            {({ command, warning }) => (
              <>
                <p class="muted">This does the same as:</p>
                <p class="data command">{command}</p>
                {warning && <p class="notice warning">{warning}</p>}
                <Confirm
                  verb={title}
                  tone={asks && !warning ? "good" : "critical"}
                  send={() => call("executeStep", { ...step, password: needsPassword ? password : "" })}
                  onDone={() => onClose(true)}
                  onCancel={cancel}
                  onBack={asks ? () => setReady(false) : undefined}
                />
              </>
            )}
          </Await>
          {!described.data && <div class="actions">{cancelButton}</div>}
        </>
      ) : (
        <form onSubmit={submit}>
          <Fields step={step} setStep={setStep} roles={roles} />
          {needsPassword && (
            <>
              <Field label="Password" password="new-password" value={password} set={setPassword} />
              <Field label="Password again" password="new-password" value={repeated} set={setRepeated} />
            </>
          )}
          {needsPassword && problem && <Notice problem={problem} />}
          <div class="actions">
            {cancelButton}
            <button class="primary good">Review</button>
          </div>
        </form>
      )}
    </Dialog>
  );
}

function Fields({
  step,
  setStep,
  roles,
}: {
  step: Step;
  setStep: (step: Step) => void;
  roles: string[];
}): JSX.Element | null {
  switch (step.action) {
    case "addUser":
      return (
        <>
          <Field label="Name" isUser value={step.user} set={(user) => setStep({ ...step, user })} />
          <div class="options">
            <Checkbox isOn={!step.hasPassword} set={(isOn) => setStep({ ...step, hasPassword: !isOn })}>
              No password, for a user with a certificate
            </Checkbox>
          </div>
        </>
      );
    case "addRole":
      return <Field label="Name" value={step.role} set={(role) => setStep({ ...step, role })} />;
    case "setPassword":
      return <input readOnly aria-label="User" autocomplete="username" value={step.user} />;
    case "grantRole":
      return (
        <>
          <p class="data">{step.user}</p>
          <Select
            label="Role"
            options={roles.map((role) => [role, role])}
            value={step.role}
            set={(role) => setStep({ ...step, role })}
          />
        </>
      );
    case "grantPrefix":
      return (
        <>
          <p class="data">{step.role}</p>
          <Field
            label="Prefix, or nothing for all keys"
            isOptional
            value={step.prefix}
            set={(prefix) => setStep({ ...step, prefix })}
          />
          <Select
            label="Permission"
            options={Object.entries(ACCESS)}
            value={step.access}
            set={(access) => setStep({ ...step, access })}
          />
        </>
      );
    default:
      return null;
  }
}

function Select(props: {
  label: string;
  options: [value: string, text: string][];
  value: string;
  set: (value: string) => void;
}): JSX.Element {
  return (
    <label>
      {props.label}
      <select required value={props.value} onChange={(event) => props.set(event.currentTarget.value)}>
        {props.options.map(([value, text]) => (
          <option key={value} value={value}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}
