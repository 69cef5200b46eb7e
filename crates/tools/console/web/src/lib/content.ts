// Converts values between bytes and the forms in which they are shown and edited.
import type { Content } from "../api";

export const FORMATS = { yaml: "YAML", json: "JSON", text: "Text", hex: "Hex" };
export type Format = keyof typeof FORMATS;

const HEX_COLUMNS = 16;
const MANAGED_FIELDS = /^ {2}managedFields:\n(?: {2}[- ] .*\n)+/m;

export const fromBase64 = (text: string): Uint8Array => Uint8Array.from(atob(text), (c) => c.charCodeAt(0));
export const toBase64 = (bytes: Uint8Array): string =>
  btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

/** Returns null unless the bytes are UTF-8 without control characters other than white space. */
export function toText(bytes: Uint8Array): string | null {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return /(?![\t\r\n])\p{Cc}/u.test(text) ? null : text;
  } catch {
    return null;
  }
}

const hex = (bytes: Uint8Array): string =>
  Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

function rows(bytes: Uint8Array, show: (row: Uint8Array, offset: number) => string): string {
  const offsets = Array.from({ length: Math.ceil(bytes.length / HEX_COLUMNS) }, (_, at) => at * HEX_COLUMNS);
  return offsets.map((offset) => show(bytes.subarray(offset, offset + HEX_COLUMNS), offset)).join("\n");
}

export const toHex = (bytes: Uint8Array): string => rows(bytes, hex);

export function fromHex(text: string): Uint8Array | null {
  if (text.split(/\s+/).some((word) => word.length % 2 || /[^0-9a-f]/i.test(word))) return null;
  return Uint8Array.from(text.match(/\S\S/g) ?? [], (pair) => parseInt(pair, 16));
}

function dumpRow(row: Uint8Array, offset: number): string {
  const text = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
  return `${offset.toString(16).padStart(6, "0")}  ${hex(row).padEnd(HEX_COLUMNS * 3)} ${text}`;
}

/** Returns the formats that all of the values have. */
export function formatsOf(contents: Content[]): Format[] {
  const decoded = (["yaml", "json"] as const).filter((format) =>
    contents.every((content) => content[format]),
  );
  return [...decoded, "text", "hex"];
}

/** Returns the most readable format that all of the values have. */
export function bestFormat(contents: Content[], isKubernetes: boolean): Format {
  const decoded = isKubernetes ? "yaml" : "json";
  if (formatsOf(contents).includes(decoded)) return decoded;
  return contents.every((content) => toText(fromBase64(content.base64)) !== null) ? "text" : "hex";
}

export function render(content: Content, format: Format): string {
  if (format === "yaml" || format === "json") return content[format] ?? "";
  const bytes = fromBase64(content.base64);
  return format === "hex"
    ? rows(bytes, dumpRow)
    : new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
}

/** Removes `metadata.managedFields` from the YAML of an object, as kubectl does by default. */
export function withoutManagedFields(yaml: string): string {
  return yaml.replace(/^metadata:\n(?:(?: .*)?\n)+/m, (metadata) => metadata.replace(MANAGED_FIELDS, ""));
}

/** Returns the entries of `data` in a Secret that are text in Base64. */
export function secretTexts(content: Content): [string, string][] {
  try {
    const { data } = JSON.parse(content.json ?? "") as { data: Record<string, string> };
    return Object.entries(data).map(([name, value]) => [name, toText(fromBase64(value)) ?? "(binary)"]);
  } catch {
    return [];
  }
}
