// The dialogs that create, edit and delete a key. Each asks before it writes.
import type { JSX } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Calls, Problem, Value } from "../../api";
import { call } from "../../lib/client";
import { fromBase64, fromHex, toBase64, toHex, toText } from "../../lib/content";
import { useLeaveWarning } from "../../lib/hooks";
import type { Parent } from "../../parts/basics";
import { Diff } from "../../parts/code";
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

function Confirm({
  verb,
  request,
  onClose,
  children,
}: Partial<Parent> & Pick<Props, "onClose"> & { verb: string; request: Calls["write"][0] }): JSX.Element {
  const [state, setState] = useState<{ isBusy?: boolean; problem?: Problem }>({});
  const buttons = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => buttons.current?.querySelector("button")?.focus(), []);
  const write = async (event: MouseEvent): Promise<void> => {
    // The second half of a double click on the previous button is no confirmation.
    if (state.isBusy || event.detail > 1) return;
    setState({ isBusy: true });
    const { problem } = await call("write", request);
    if (problem) setState({ problem });
    else onClose(request.key);
  };
  return (
    <>
      {state.problem && <Notice problem={state.problem} />}
      <div ref={buttons} class="actions">
        {children}
        <button name="cancel" disabled={state.isBusy} onClick={() => onClose()}>
          Cancel
        </button>
        <button
          class={request.change === "delete" ? "primary critical" : "primary good"}
          onClick={(event) => void write(event)}
        >
          {state.isBusy ? "Writing…" : verb}
        </button>
      </div>
    </>
  );
}

function Bypass({ value }: { value?: Value }): JSX.Element | null {
  return value?.kind ? (
    <p class="notice warning">
      This bypasses the checks and finalizers of Kubernetes. Prefer kubectl if it works.
    </p>
  ) : null;
}

export function Deletion({ name, value, onClose }: Props & { value: Value }): JSX.Element {
  return (
    <Dialog title="Delete this key?" onClose={onClose}>
      <p class="data">{name}</p>
      <p class="muted">It is only deleted if it has not changed since revision {value.revision}.</p>
      <Bypass value={value} />
      <Confirm
        verb="Delete"
        request={{ key: name, revision: value.revision, change: "delete" }}
        onClose={onClose}
      />
    </Dialog>
  );
}

/** Returns a value in a form that survives a text area, which turns all line breaks into line feeds. */
function editable(value?: Value): {
  text: string;
  isHex: boolean;
  encode: (text: string) => Uint8Array | null;
} {
  const bytes = fromBase64(value?.content?.base64 ?? "");
  const stored = toText(bytes);
  const lineBreak = stored?.includes("\r") ? "\r\n" : "\n";
  const text = stored?.replace(/\r\n?/g, "\n") ?? "";
  if (text.replaceAll("\n", lineBreak) !== stored)
    return { text: toHex(bytes), isHex: true, encode: fromHex };
  return { text, isHex: false, encode: (text) => new TextEncoder().encode(text.replaceAll("\n", lineBreak)) };
}

/** Breaks long lines after their commas, so that a small change of compact JSON is easy to see. */
function unfold(text: string): string {
  return text.replace(/^.{200,}/gm, (line) => line.replaceAll(",", ",\n"));
}

function isJson(text: string): boolean {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

export function Editor({ name, value, onClose }: Props): JSX.Element {
  const original = useMemo(() => editable(value), [value]);
  const [key, setKey] = useState(name);
  const [text, setText] = useState(original.text);
  /** The bytes under review, or null if the text is invalid. */
  const [bytes, setBytes] = useState<Uint8Array | null>();
  const isChanged = text !== original.text;
  const close = (written?: string): void => {
    if (written ?? (!isChanged || confirm("Discard your edit?"))) onClose(written);
  };
  useLeaveWarning(isChanged);
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => form.current?.querySelector<HTMLElement>("input, textarea")?.focus(), [bytes]);
  const review = (event: Event): void => {
    event.preventDefault();
    setBytes(original.encode(text));
  };
  return (
    <Dialog title={bytes ? "Write this change?" : value ? "Edit the value" : "New key"} onClose={onClose}>
      {(bytes ?? value) && <p class="data">{key}</p>}
      <Bypass value={value} />
      {bytes ? (
        <>
          <Diff before={unfold(original.text)} after={unfold(text)} format="text" />
          {value?.content?.json && !original.isHex && !isJson(text) && (
            <p class="notice warning">The value is no longer valid JSON.</p>
          )}
          <Confirm
            verb="Write"
            request={{ key, revision: value?.revision ?? 0, change: { put: toBase64(bytes) } }}
            onClose={close}
          >
            <button onClick={() => setBytes(undefined)}>Back</button>
          </Confirm>
        </>
      ) : (
        <form ref={form} onSubmit={review}>
          {!value && (
            <label>
              Key{" "}
              <input
                required
                spellcheck={false}
                value={key}
                onInput={(event) => setKey(event.currentTarget.value)}
              />
            </label>
          )}
          <label>
            {original.isHex ? "Value in hex, because it is not plain text" : "Value"}
            <textarea
              rows={14}
              spellcheck={false}
              value={text}
              onInput={(event) => setText(event.currentTarget.value)}
            />
          </label>
          {bytes === null && <Notice problem={BAD_HEX} />}
          <div class="actions">
            <button type="button" name="cancel" onClick={() => close()}>
              Cancel
            </button>
            <button class="primary good">Review</button>
          </div>
        </form>
      )}
    </Dialog>
  );
}
