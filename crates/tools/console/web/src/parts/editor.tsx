// The editor of a value, with its tools and its warning about broken syntax.
import { openSearchPanel } from "@codemirror/search";
import type { EditorView } from "@codemirror/view";
import type { JSX } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { createView, markMistake, replaceText, setSyntax } from "../lib/codemirror";
import { type Draft, LINE_ENDS } from "../lib/draft";
import { findMistake, format, type Syntax, SYNTAXES } from "../lib/syntax";
import { visible } from "./code";

const TYPING_PAUSE_MS = 400;

interface Props {
  /** The draft at the start. It must not change. */
  original: Draft;
  draft: Draft;
  setDraft: (change: (old: Draft) => Draft) => void;
  syntax: Syntax;
  chooseSyntax: (syntax: Syntax) => void;
  hasFocus: boolean;
}

/** Returns a sentence about the first mistake in a text, with its place. */
export function describeMistake(text: string, syntax: Syntax, mistake = findMistake(text, syntax)): string {
  if (!mistake) return "";
  const lines = text.slice(0, mistake.offset).split("\n");
  const place = `Line ${lines.length}, column ${(lines.at(-1)?.length ?? 0) + 1}`;
  return `This is not valid ${SYNTAXES[syntax]}. ${place}: ${visible(mistake.message)}.`;
}

export function ValueEditor({
  original,
  draft,
  setDraft,
  syntax,
  chooseSyntax,
  hasFocus,
}: Props): JSX.Element {
  const host = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null);
  const [warning, setWarning] = useState("");
  /** Why the current text was not formatted. */
  const [refusal, setRefusal] = useState("");
  const { text } = draft;
  const notice = refusal || warning;

  useLayoutEffect(() => {
    if (!host.current) return;
    view.current = createView(host.current, original, (text) => setDraft((old) => ({ ...old, text })));
    return () => view.current?.destroy();
  }, [original, setDraft]);
  useLayoutEffect(() => {
    if (view.current) setSyntax(view.current, syntax);
  }, [syntax]);
  // This must follow the layout effect that opens the dialog.
  useEffect(() => {
    if (hasFocus) view.current?.focus();
  }, [hasFocus]);
  useLayoutEffect(() => {
    setRefusal("");
    const timer = setTimeout(() => {
      const mistake = text ? findMistake(text, syntax) : undefined;
      if (view.current) markMistake(view.current, mistake);
      setWarning(mistake ? describeMistake(text, syntax, mistake) : "");
    }, TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [text, syntax]);

  const formatText = (): void => {
    const mistake = describeMistake(text, syntax);
    if (mistake) return setRefusal(`${mistake} Correct it before you format the value.`);
    const formatted = format(text, syntax);
    if (formatted === null) {
      return setRefusal("This value cannot be formatted safely, so it was left as it is. Indent it by hand.");
    }
    if (view.current && formatted !== text) replaceText(view.current, formatted);
    view.current?.focus();
  };

  return (
    <div class="editor">
      <div class="bar">
        <p>
          {draft.isHex ? "Value in hex, because it is not plain text" : "Value"}{" "}
          {draft.lineEnd !== "\n" && (
            <span class="muted">
              {draft.lineEnd
                ? `with ${LINE_ENDS[draft.lineEnd]} line ends`
                : "with mixed line ends (‹0d› is CR)"}
            </span>
          )}
        </p>
        {original.hasBom && (
          <label>
            <input
              type="checkbox"
              checked={draft.hasBom}
              onChange={() => setDraft((old) => ({ ...old, hasBom: !old.hasBom }))}
            />
            Byte order mark
          </label>
        )}
        <button type="button" onClick={() => view.current && openSearchPanel(view.current)}>
          Search
        </button>
        {!draft.isHex && (
          <>
            <select
              aria-label="Syntax"
              value={syntax}
              onChange={(event) => chooseSyntax(event.currentTarget.value as Syntax)}
            >
              {Object.entries(SYNTAXES).map(([id, name]) => (
                <option key={id} value={id}>
                  {name}
                </option>
              ))}
            </select>
            <button type="button" disabled={syntax === "text"} onClick={formatText}>
              Format
            </button>
          </>
        )}
      </div>
      <div ref={host} class="host" />
      <div role="status">{notice && <p class="notice warning">{notice}</p>}</div>
    </div>
  );
}
