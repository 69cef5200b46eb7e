// Asks for a name and a password. It covers the page, which keeps an unsaved edit for the same user.
import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Problem } from "../api";
import { call } from "../lib/client";
import { Field } from "../parts/basics";
import { Notice } from "../parts/notice";

const NO_COOKIE: Problem = {
  problem: "The browser has not kept the session.",
  advice: "Open the console with `https`, and allow its cookie.",
};

interface Props {
  /** The user whose session has ended, and why. */
  former?: { user: string; reason: Problem };
  onDone: (user: string | null) => void;
}

export function Login({ former, onDone }: Props): JSX.Element {
  const [name, setName] = useState(former?.user ?? "");
  const [password, setPassword] = useState("");
  const [state, setState] = useState<{ isBusy?: boolean; problem?: Problem }>({});
  const ref = useRef<HTMLDialogElement>(null);
  const show = (): void => ref.current?.showModal();
  useLayoutEffect(show, []);

  const submit = async (event: Event): Promise<void> => {
    event.preventDefault();
    setState({ isBusy: true });
    const login = await call("login", { name, password });
    setPassword("");
    if (login.problem) return setState({ problem: login.problem });
    const { data, problem } = await call("session", {});
    if (data) onDone(data.user);
    else setState({ problem: problem.needsLogin ? NO_COOKIE : problem });
  };
  return (
    <dialog ref={ref} class="card login" aria-label="Log in" onClose={show}>
      <h2>Log in to the cluster</h2>
      <p class="muted">
        {former
          ? `${former.reason.problem} Log in to continue.`
          : "Use the name and password of your etcd user."}
      </p>
      <form onSubmit={(event) => void submit(event)}>
        <Field label="User" isUser value={name} set={setName} />
        <Field label="Password" password="current-password" value={password} set={setPassword} />
        {state.problem && <Notice problem={state.problem} />}
        <div class="actions">
          <button class="primary good" disabled={state.isBusy}>
            Log in
          </button>
        </div>
      </form>
    </dialog>
  );
}
