// The dialogs that create, edit and delete a key. Each asks before it writes.
import type { JSX } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Problem, Value } from "../../api";
import { call, type Result } from "../../lib/client";
import { fromBase64, toBase64 } from "../../lib/content";
import { BOM, type Draft, fromDraft, toDraft } from "../../lib/draft";
import { useLeaveWarning } from "../../lib/hooks";
import { guessSyntax, type Syntax } from "../../lib/syntax";
import type { Parent, Tone } from "../../parts/basics";
import { Diff } from "../../parts/code";
import { describeMistake, ValueEditor } from "../../parts/editor";
import { Notice } from "../../parts/notice";

const BAD_HEX: Problem = {
  problem: "This is not hexadecimal.",
  advice: "Write each byte as two digits, such as `0a`.",
};

interface Props {
  name: string;
  /** The version to replace. Without it, the key is created. */
  value?: Value;
  /** Gets the key if it was written. */
  onClose: (written?: string) => void;
}

export function Dialog({
  title,
  onClose,
  children,
}: Parent & Pick<Props, "onClose"> & { title: string }): JSX.Element {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    // Escape acts like the button, which may ask first or be disabled. The focus can be outside of the dialog.
    const escape = (event: KeyboardEvent): void => {
      if (event.key !== "Escape") return;
      event.preventDefault();
      dialog?.querySelector<HTMLElement>("[name=cancel]")?.click();
    };
    addEventListener("keydown", escape);
    return () => {
      removeEventListener("keydown", escape);
      dialog?.close();
    };
  }, []);
  return (
    <dialog ref={ref} class="card" aria-label={title} onCancel={() => onClose()}>
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

interface ConfirmProps extends Partial<Parent> {
  verb: string;
  tone: Tone;
  send: () => Promise<Result<unknown>>;
  /** Is offered after a failure. */
  retry?: () => void;
  onDone: () => void;
  onCancel: () => void;
}

export function Confirm({ verb, tone, send, retry, onDone, onCancel, children }: ConfirmProps): JSX.Element {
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
        {children}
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

export function Bypass(): JSX.Element {
  return (
    <p class="notice warning">
      This bypasses the checks and finalizers of Kubernetes. Prefer kubectl if it works.
    </p>
  );
}

export function Deletion({ name, value, onClose }: Props & { value: Value }): JSX.Element {
  return (
    <Dialog title="Delete this key?" onClose={onClose}>
      <p class="data">{name}</p>
      <p class="muted">It is only deleted if it has not changed since revision {value.revision}.</p>
      {value.kind && <Bypass />}
      <Confirm
        verb="Delete"
        tone="critical"
        send={() => call("write", { key: name, revision: value.revision, change: "delete" })}
        onDone={() => onClose(name)}
        onCancel={() => onClose()}
      />
    </Dialog>
  );
}

/** Breaks long lines after their commas, so that a small change of compact JSON is easy to see. */
function unfold({ text, hasBom }: Draft): string {
  return (hasBom ? BOM : "") + text.replace(/^.{200,}/gm, (line) => line.replaceAll(",", ",\n"));
}

export function Editor({ name, value, onClose }: Props): JSX.Element {
  const original = useMemo(() => toDraft(fromBase64(value?.content?.base64 ?? "")), [value]);
  const [key, setKey] = useState(name);
  const [draft, setDraft] = useState(original);
  const [chosenSyntax, chooseSyntax] = useState<Syntax>();
  /** The bytes under review, or null if the text is invalid. */
  const [bytes, setBytes] = useState<Uint8Array | null>();
  // The guess rests on the stored value, so that a mistake in the first line does not end the checks.
  const syntax = original.isHex ? "text" : (chosenSyntax ?? guessSyntax(key, original.text || draft.text));
  const mistake = bytes && describeMistake(draft.text, syntax);
  const isChanged = draft.text !== original.text || draft.hasBom !== original.hasBom;
  const cancel = (): void => {
    if (!isChanged || confirm("Discard your edit?")) onClose();
  };
  useLeaveWarning(isChanged);
  const keyInput = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => keyInput.current?.focus(), [bytes]);
  const review = (event: Event): void => {
    event.preventDefault();
    setBytes(fromDraft(draft));
  };
  return (
    <Dialog title={bytes ? "Write this change?" : value ? "Edit the value" : "New key"} onClose={onClose}>
      {(bytes ?? value) && <p class="data">{key}</p>}
      {value?.kind && <Bypass />}
      {bytes && (
        <>
          <Diff before={unfold(original)} after={unfold(draft)} format="text" />
          {mistake && <p class="notice warning">{mistake}</p>}
          <Confirm
            verb="Write"
            tone="good"
            send={() =>
              call("write", { key, revision: value?.revision ?? 0, change: { put: toBase64(bytes) } })
            }
            onDone={() => onClose(key)}
            onCancel={cancel}
          >
            <button onClick={() => setBytes(undefined)}>Back</button>
          </Confirm>
        </>
      )}
      {/* The editor stays during the review, so that it keeps its cursor and the steps to undo. */}
      <form hidden={Boolean(bytes)} onSubmit={review}>
        {!value && (
          <label>
            Key{" "}
            <input
              ref={keyInput}
              required
              spellcheck={false}
              value={key}
              onInput={(event) => setKey(event.currentTarget.value)}
            />
          </label>
        )}
        <ValueEditor
          original={original}
          draft={draft}
          setDraft={setDraft}
          syntax={syntax}
          chooseSyntax={chooseSyntax}
          hasFocus={Boolean(value) && !bytes}
        />
        {bytes === null && <Notice problem={BAD_HEX} />}
        <div class="actions">
          <button type="button" name="cancel" onClick={cancel}>
            Cancel
          </button>
          <button class="primary good">Review</button>
        </div>
      </form>
    </Dialog>
  );
}
