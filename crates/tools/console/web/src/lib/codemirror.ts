// Sets up CodeMirror. No extension here changes text by itself.
import { defaultKeymap, history, historyKeymap, isolateHistory } from "@codemirror/commands";
import { jsonLanguage } from "@codemirror/lang-json";
import { yamlLanguage } from "@codemirror/lang-yaml";
import { bracketMatching, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { setDiagnostics } from "@codemirror/lint";
import { search, searchKeymap } from "@codemirror/search";
import { Compartment, EditorState } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import type { Draft } from "./draft";
import type { Mistake, Syntax } from "./syntax";

const LANGUAGES = { text: [], json: jsonLanguage, yaml: yamlLanguage };
const language = new Compartment();

const colours = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.string, color: "var(--blue)" },
  { tag: [tags.number, tags.bool, tags.null, tags.labelName, tags.typeName], color: "var(--amber)" },
  { tag: [tags.comment, tags.meta], color: "var(--muted)", fontStyle: "italic" },
]);

const theme = EditorView.theme({
  "&": { height: "100%" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { font: "var(--mono)" },
  ".cm-content": { caretColor: "var(--text)" },
  ".cm-gutters": { border: "none", background: "var(--shade)", color: "var(--muted)" },
  ".invisible": { color: "var(--red)" },
  ".cm-tooltip": { border: "1px solid var(--line)", background: "var(--card)" },
  ".cm-panels": { background: "var(--shade)", color: "var(--text)" },
  ".cm-panels-top": { borderBottom: "1px solid var(--line)" },
  ".cm-textfield, .cm-button, .cm-button:active": {
    border: "1px solid var(--line)",
    borderRadius: "6px",
    background: "var(--card)",
    color: "inherit",
    fontFamily: "inherit",
    fontSize: "0.8125rem",
  },
  ".cm-panel.cm-search [name=close]": { color: "inherit" },
  ".cm-searchMatch": { backgroundColor: "color-mix(in srgb, var(--amber) 12%, transparent)" },
  ".cm-searchMatch-selected": { outline: "1px solid var(--amber)" },
  // The default underline is a data URL, which the content security policy forbids.
  ".cm-lintRange-error": { backgroundImage: "none", textDecoration: "underline wavy var(--red)" },
});

/** Shows an invisible character as the viewer does. Many fonts lack the symbols that CodeMirror uses. */
function showInvisible(code: number, title: string | null): HTMLElement {
  const textContent = `‹${code.toString(16).padStart(2, "0")}›`;
  return Object.assign(document.createElement("span"), {
    className: "invisible",
    textContent,
    title: title ?? "",
  });
}

/** Starts a line with the indentation of the current one. CodeMirror's command also deletes adjacent white space. */
function breakLine(view: EditorView): boolean {
  const { from } = view.state.selection.main;
  const line = view.state.doc.lineAt(from);
  const indentation = /^[ \t]*/.exec(view.state.sliceDoc(line.from, from))?.[0] ?? "";
  const lineEnd = line.text.endsWith("\r") ? "\r\n" : "\n";
  view.dispatch(view.state.replaceSelection(lineEnd + indentation), {
    scrollIntoView: true,
    userEvent: "input",
  });
  return true;
}

/** Replaces a selection with typed text. Chromium would add an inline style, and report it as a policy violation. */
function typeOverSelection(event: InputEvent, view: EditorView): boolean {
  if (event.inputType !== "insertText" || !event.data || view.state.selection.main.empty) return false;
  view.dispatch(view.state.replaceSelection(event.data), { scrollIntoView: true, userEvent: "input.type" });
  return true;
}

/** Keeps carriage returns as visible characters, and the cursor from standing between CR and LF. */
const mixedLineEnds = [
  EditorState.lineSeparator.of("\n"),
  EditorState.transactionFilter.of((transaction) => {
    const { empty, head } = transaction.newSelection.main;
    const splitsLineEnd = empty && head > 0 && transaction.newDoc.sliceString(head - 1, head + 1) === "\r\n";
    if (!splitsLineEnd) return transaction;
    const isStepForward =
      transaction.isUserEvent("select") && transaction.startState.selection.main.head === head - 1;
    return [transaction, { selection: { anchor: isStepForward ? head + 1 : head - 1 }, sequential: true }];
  }),
];

export function createView(host: HTMLElement, draft: Draft, onChange: (text: string) => void): EditorView {
  // The content security policy forbids style elements. In a shadow root, CodeMirror constructs style sheets instead.
  const root = host.attachShadow({ mode: "open" });
  return new EditorView({
    root,
    parent: root,
    doc: draft.text,
    extensions: [
      draft.lineEnd ? [] : mixedLineEnds,
      language.of([]),
      syntaxHighlighting(colours),
      theme,
      lineNumbers(),
      bracketMatching(),
      highlightSpecialChars({ addSpecialChars: /[\u202a-\u202c\u2068]/, render: showInvisible }),
      history(),
      search({ top: true, literal: true }),
      keymap.of([
        { key: "Enter", run: breakLine, shift: breakLine },
        ...searchKeymap,
        ...defaultKeymap.filter(({ key }) => key !== "Escape"),
        ...historyKeymap,
      ]),
      EditorView.domEventHandlers({ beforeinput: typeOverSelection }),
      EditorView.lineWrapping,
      EditorView.contentAttributes.of({ "aria-label": "Value", tabindex: "0" }),
      EditorView.updateListener.of((update) => {
        if (update.docChanged) onChange(update.state.doc.toString());
      }),
    ],
  });
}

export function setSyntax(view: EditorView, syntax: Syntax): void {
  view.dispatch({ effects: language.reconfigure(LANGUAGES[syntax]) });
}

export function markMistake(view: EditorView, mistake?: Mistake): void {
  const marks = (mistake ? [mistake] : []).map(({ offset, message }) => ({
    from: offset,
    to: Math.min(offset + 1, view.state.doc.length),
    severity: "error" as const,
    message,
  }));
  view.dispatch(setDiagnostics(view.state, marks));
}

/** Replaces the whole text in a step that can be undone by itself. */
export function replaceText(view: EditorView, text: string): void {
  view.dispatch({
    changes: { from: 0, to: view.state.doc.length, insert: text },
    annotations: isolateHistory.of("full"),
  });
}
