// Numbers, sizes, times and keys as text.
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const ROUNDED = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const whole = (value: number): string => WHOLE.format(value);
export const rounded = (value: number): string => ROUNDED.format(value);
export const count = (value: number, noun: string): string =>
  `${whole(value)} ${noun}${value === 1 ? "" : "s"}`;
export const rate = (value: number): string => `${rounded(value)}/s`;
export const latency = (seconds: number): string =>
  seconds < 1 ? `${rounded(seconds * 1000)} ms` : `${rounded(seconds)} s`;
export const percent = (share: number): string =>
  share > 0 && share < 0.01 ? "< 1 %" : `${whole(share * 100)} %`;
export const date = (time: number): string =>
  new Date(time * 1000).toLocaleDateString("en", { dateStyle: "medium" });
export const clock = (time: number): string => new Date(time * 1000).toLocaleTimeString("en-GB");
export const instant = (time: number): string => `${date(time)}, ${clock(time)}`;

/** Uses powers of 1000, as etcdctl does. */
export function size(bytes: number): string {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, Number(bytes.toPrecision(3)))) / 3));
  return `${rounded(bytes / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

export function duration(seconds: number): string {
  const s = Math.max(0, Math.round(seconds));
  const pair = (large: number, name: string, small: number, smallName: string): string => {
    const rest = Math.floor((s % large) / small);
    return `${whole(Math.floor(s / large))} ${name}${rest ? ` ${rest} ${smallName}` : ""}`;
  };
  if (s >= 86400) return pair(86400, "d", 3600, "h");
  if (s >= 3600) return pair(3600, "h", 60, "min");
  return s >= 60 ? pair(60, "min", 1, "s") : `${s} s`;
}

/** Splits a key after each slash, except for a leading one. */
export function segments(key: string): string[] {
  return key.match(/(^\/)?[^/]*\/|.+/gs) ?? [];
}

/** Returns the part of `key` after the last whole folder of `prefix`. */
export function relative(key: string, prefix: string): string {
  const folder = prefix.slice(0, prefix.lastIndexOf("/") + 1);
  return (key.startsWith(folder) && key.slice(folder.length)) || key;
}
