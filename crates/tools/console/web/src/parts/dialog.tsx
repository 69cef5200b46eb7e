// Modal dialogs, and the buttons that confirm a change.
import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Problem } from "../api";
import type { Result } from "../lib/client";
import type { Parent, Tone } from "./basics";
import { Notice } from "./notice";

export function Dialog({
  title,
  onClose,
  children,
}: Parent & { title: string; onClose: () => void }): JSX.Element {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    // Escape acts like the button, which may ask first or be disabled. The focus can be outside of the dialog.
    const escape = (event: KeyboardEvent): void => {
      // The editor may have used the key to close its search.
      if (event.key !== "Escape" || event.defaultPrevented || document.querySelector("dialog.login")) return;
      event.preventDefault();
      dialog?.querySelector<HTMLElement>("[name=cancel]")?.click();
    };
    addEventListener("keydown", escape);
    return () => {
      removeEventListener("keydown", escape);
      dialog?.close();
    };
  }, []);
  // A gesture can ask the browser to close the dialog, which it does at the second time even if the page objects.
  const cancel = (event: Event): void => {
    // A file input has an event of the same name.
    if (event.target !== ref.current) return;
    event.preventDefault();
    const button = ref.current?.querySelector<HTMLElement>("[name=cancel]");
    if (button) button.click();
    else onClose();
  };
  const reopen = (): void => {
    if (ref.current?.isConnected) ref.current.showModal();
  };
  return (
    <dialog ref={ref} class="card" aria-label={title} onCancel={cancel} onClose={reopen}>
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

interface ConfirmProps {
  verb: string;
  tone: Tone;
  send: () => Promise<Result<unknown>>;
  /** Is offered after a failure. */
  retry?: () => void;
  onDone: () => void;
  onCancel: () => void;
  /** Returns to the form that came before. */
  onBack?: () => void;
}

export function Confirm({ verb, tone, send, retry, onDone, onCancel, onBack }: ConfirmProps): JSX.Element {
  const [state, setState] = useState<{ isBusy?: boolean; problem?: Problem }>({});
  const buttons = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => buttons.current?.querySelector("button")?.focus(), []);
  const write = async (event: MouseEvent): Promise<void> => {
    // The second half of a double click on the previous button is no confirmation.
    if (state.isBusy || event.detail > 1) return;
    setState({ isBusy: true });
    const { problem } = await send();
    if (problem) setState({ problem });
    else onDone();
  };
  return (
    <>
      {state.problem && <Notice problem={state.problem} retry={retry} />}
      <div ref={buttons} class="actions">
        {onBack && (
          <button disabled={state.isBusy} onClick={onBack}>
            Back
          </button>
        )}
        <button name="cancel" disabled={state.isBusy} onClick={onCancel}>
          Cancel
        </button>
        <button class={`primary ${tone}`} onClick={(event) => void write(event)}>
          {state.isBusy ? "Writing…" : verb}
        </button>
      </div>
    </>
  );
}
