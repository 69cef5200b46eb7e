// Text with line numbers, and differences between two texts.
import { structuredPatch } from "diff";
import type { ComponentChildren, JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { Format } from "../lib/content";
import { count } from "../lib/format";
import { Empty } from "./basics";

const LINES_PER_STEP = 2000;
const DIFF_TIMEOUT_MS = 1000;
/** Characters that are invisible or change the direction of text. */
const INVISIBLE = /(?![\t\n])[\p{Cc}\p{Bidi_Control}\u200b\u2028\u2029\ufeff]/gu;
const NAMES: Partial<Record<Format, RegExp>> = {
  yaml: /^[ -]*[^\s#"]\S*:(?= |$)/,
  json: /^ *"[^"]*":/,
  hex: /^\w{6}/,
};

interface Line {
  gutter: string | number;
  text: string;
  look?: string;
}

export function visible(text: string): string {
  return text.replace(INVISIBLE, (c) => `‹${c.charCodeAt(0).toString(16).padStart(2, "0")}›`);
}

function highlight(text: string, format: Format): ComponentChildren {
  const name = NAMES[format]?.exec(text.slice(0, 1000))?.[0];
  return name ? (
    <>
      <span class="name">{name}</span>
      {text.slice(name.length)}
    </>
  ) : (
    text
  );
}

function Lines({ label, lines, format }: { label: string; lines: Line[]; format: Format }): JSX.Element {
  const [limit, setLimit] = useState(LINES_PER_STEP);
  return (
    <div class={`code ${format}`} role="group" aria-label={label} tabIndex={0}>
      {lines.slice(0, limit).map(({ gutter, text, look }, at) => (
        <div key={at} class={look} data-gutter={gutter}>
          {highlight(visible(text), format)}
          {"\n"}
        </div>
      ))}
      {lines.length > limit && (
        <button onClick={() => setLimit(limit * 2)}>
          Show more ({count(lines.length - limit, "line")} left)
        </button>
      )}
    </div>
  );
}

export function Code({ text, format }: { text: string; format: Format }): JSX.Element {
  if (!text) return <Empty>The value is empty.</Empty>;
  const lines = text
    .replace(/\n$/, "")
    .split("\n")
    .map((line, at) => ({ gutter: format === "hex" ? "" : at + 1, text: line }));
  return <Lines label="Value" lines={lines} format={format} />;
}

/** The lines that `etcdctl revert` prints. Those of differences are indented by four spaces. */
export function Report({ label, lines }: { label: string; lines: string[] }): JSX.Element {
  const looks: Partial<Record<string, string>> = { "    +": "added", "    -": "removed" };
  const line = (text: string): Line => ({
    gutter: "",
    text,
    look: text.startsWith(" ") ? looks[text.slice(0, 5)] : "hunk",
  });
  return (
    <div class="report">
      <Lines label={label} lines={lines.map(line)} format="text" />
    </div>
  );
}

function difference(before: string, after: string): Line[] {
  // A missing line feed at the end is only worth a remark if the other text has one.
  const end = before.endsWith("\n") || after.endsWith("\n") ? "" : "\n";
  const patch = structuredPatch("", "", before && before + end, after && after + end, "", "", {
    context: 4,
    timeout: DIFF_TIMEOUT_MS,
  });
  const all = (sign: string, text: string): string[] => text.split("\n").map((line) => sign + line);
  const hunks = patch?.hunks ?? [{ newStart: 1, lines: [...all("-", before), ...all("+", after)] }];
  const looks: Partial<Record<string, string>> = { "+": "added", "-": "removed", "\\": "hunk" };
  return hunks.flatMap(({ newStart, lines }) => [
    ...(newStart > 1 ? [{ gutter: "", text: `from line ${newStart}`, look: "hunk" }] : []),
    ...lines.map((line) => ({ gutter: line.charAt(0), text: line.slice(1), look: looks[line.charAt(0)] })),
  ]);
}

export function Diff({
  before,
  after,
  format,
}: {
  before: string;
  after: string;
  format: Format;
}): JSX.Element {
  const lines = useMemo(() => difference(before, after), [before, after]);
  return lines.length ? (
    <Lines label="Difference" lines={lines} format={format} />
  ) : (
    <Empty>No difference in this form.</Empty>
  );
}
