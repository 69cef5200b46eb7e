// Converts a value to the text of the editor and back, so that each byte that is not edited stays as it is.
import { fromHex, toHex, toText } from "./content";

export const BOM = "\ufeff";
export const LINE_ENDS = { "\n": "LF", "\r\n": "CRLF", "\r": "CR" };

export interface Draft {
  text: string;
  isHex: boolean;
  hasBom: boolean;
  /** What each line feed of `text` stands for. Null if the line ends are mixed: `text` then has them as they are. */
  lineEnd: keyof typeof LINE_ENDS | null;
}

export function toDraft(bytes: Uint8Array): Draft {
  const stored = toText(bytes);
  if (stored === null) return { text: toHex(bytes), isHex: true, hasBom: false, lineEnd: "\n" };

  const hasBom = stored.startsWith(BOM);
  const text = hasBom ? stored.slice(BOM.length) : stored;
  const lineEnds = new Set(text.match(/\r\n?|\n/g) as (keyof typeof LINE_ENDS)[] | null);
  if (lineEnds.size > 1) return { text, isHex: false, hasBom, lineEnd: null };

  const [lineEnd = "\n"] = lineEnds;
  return { text: text.replaceAll(lineEnd, "\n"), isHex: false, hasBom, lineEnd };
}

/** Returns null if the text is not valid hex. */
export function fromDraft({ text, isHex, hasBom, lineEnd }: Draft): Uint8Array | null {
  if (isHex) return fromHex(text);
  return new TextEncoder().encode((hasBom ? BOM : "") + text.replaceAll("\n", lineEnd ?? "\n"));
}
