// The dialogs that create, edit and delete a key. Each asks before it writes.
import type { JSX } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Problem, Value } from "../../api";
import { call, type Result } from "../../lib/client";
import { fromBase64, toBase64 } from "../../lib/content";
import { BOM, type Draft, fromDraft, toDraft } from "../../lib/draft";
import { useLeaveWarning } from "../../lib/hooks";
import { useFixedRoute } from "../../lib/route";
import { guessSyntax, type Syntax } from "../../lib/syntax";
import { Diff } from "../../parts/code";
import { Confirm, Dialog } from "../../parts/dialog";
import { describeMistake, ValueEditor } from "../../parts/editor";
import { Notice } from "../../parts/notice";

const BAD_HEX: Problem = {
  problem: "This is not hexadecimal.",
  advice: "Write each byte as two digits, such as `0a`.",
};

const REPLACED: Problem = {
  problem: "Nothing was written, because the key has another value in the same revision.",
  advice: "This happens after a restore. Look at the present value first.",
};

interface Props {
  name: string;
  /** The version to replace. Without it, the key is created. */
  value?: Value;
  /** Gets the key if it was written. */
  onClose: (written?: string) => void;
}

export function Bypass(): JSX.Element {
  return (
    <p class="notice warning">
      This bypasses the checks and finalizers of Kubernetes. Prefer kubectl if it works.
    </p>
  );
}

function readPresent(key: string, seen?: Value | null): Promise<Result<Value | null>> {
  return call("value", { key, revision: 0, timeline: 0, reveal: Boolean(seen?.isSecret && seen.content) });
}

/** A write only compares the revision, which a restore can give to another value. */
function isReplaced(seen: Value, present: Value | null): present is Value {
  return present?.revision === seen.revision && present.content?.base64 !== seen.content?.base64;
}

export function Deletion({ name, value, onClose }: Props & { value: Value }): JSX.Element {
  const send = async (): Promise<Result<unknown>> => {
    const { data: present, problem } = await readPresent(name, value);
    if (problem) return { problem };
    if (isReplaced(value, present)) return { problem: REPLACED };
    return call("write", { key: name, revision: value.revision, change: "delete" });
  };
  return (
    <Dialog title="Delete this key?" onClose={onClose}>
      <p class="data">{name}</p>
      <p class="muted">It is only deleted if it has not changed since revision {value.revision}.</p>
      {value.kind && <Bypass />}
      <Confirm
        verb="Delete"
        tone="critical"
        send={send}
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

const draftOf = (value?: Value | null): Draft => toDraft(fromBase64(value?.content?.base64 ?? ""));

export function Editor({ name, value, onClose }: Props): JSX.Element {
  const original = useMemo(() => draftOf(value), [value]);
  /** The version that another client has written during the edit, or null if it has deleted the key. */
  const [newer, setNewer] = useState<Value | null>();
  const replaced = newer === undefined ? value : newer;
  const revision = replaced?.revision ?? 0;
  const [key, setKey] = useState(name);
  const [draft, setDraft] = useState(original);
  const [chosenSyntax, chooseSyntax] = useState<Syntax>();
  /** The bytes under review, or null if the text is invalid. */
  const [bytes, setBytes] = useState<Uint8Array | null>();
  // The guess rests on the stored value, so that a mistake in the first line does not end the checks.
  const syntax = original.isHex ? "text" : (chosenSyntax ?? guessSyntax(key, original.text || draft.text));
  const mistake = bytes && describeMistake(draft.text, syntax);
  const isChanged =
    draft.text !== original.text || draft.hasBom !== original.hasBom || draft.lineEnd !== original.lineEnd;
  /** Returns whether the editor has closed. */
  const cancel = (): boolean => {
    const mayClose = !isChanged || confirm("Discard your edit?");
    if (mayClose) onClose();
    return mayClose;
  };
  useLeaveWarning(isChanged);
  useFixedRoute(isChanged, cancel);
  const keyInput = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => keyInput.current?.focus(), [bytes]);
  const review = (event: Event): void => {
    event.preventDefault();
    setBytes(fromDraft(draft));
  };
  const write = async (bytes: Uint8Array): Promise<Result<unknown>> => {
    if (replaced) {
      const { data: present, problem } = await readPresent(key, replaced);
      if (problem) return { problem };
      if (isReplaced(replaced, present)) {
        if (present.content) setNewer(present);
        return { problem: REPLACED };
      }
    }

    const result = await call("write", { key, revision, change: { put: toBase64(bytes) } });
    if (!result.problem || !value) return result;

    const { data } = await readPresent(key, value);
    const isComparable = data !== undefined && data?.content !== null;
    if (isComparable && (data?.revision ?? 0) !== revision) setNewer(data);
    return result;
  };
  return (
    <Dialog title={bytes ? "Write this change?" : value ? "Edit the value" : "New key"} onClose={cancel}>
      {(bytes ?? value) && <p class="data">{key}</p>}
      {value?.kind && <Bypass />}
      {bytes && (
        <>
          {newer !== undefined && (
            <p class="notice warning" role="alert">
              {newer
                ? `The key has changed meanwhile. This is how your edit differs from its new value, of revision ${revision}.`
                : "The key was deleted meanwhile. Your edit would create it again, without a lease."}
            </p>
          )}
          <Diff before={unfold(draftOf(replaced))} after={unfold(draft)} format="text" />
          {mistake && <p class="notice warning">{mistake}</p>}
          <Confirm
            key={revision}
            verb={newer ? "Overwrite" : "Write"}
            tone={newer ? "warning" : "good"}
            send={() => write(bytes)}
            onDone={() => onClose(key)}
            onCancel={cancel}
            onBack={() => setBytes(undefined)}
          />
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
