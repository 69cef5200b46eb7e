// Small elements that all views use.
import type { ComponentChildren, JSX } from "preact";
import { segments } from "../lib/format";

export type Tone = "good" | "note" | "warning" | "critical" | "plain";

export interface Parent {
  children: ComponentChildren;
}

const ICONS = {
  chevron: "M6 4l4 4-4 4",
  key: "M4 2h5l3 3v9H4zM9 2v3h3",
  lock: "M3.5 7h9v7h-9zM5.5 7V4.5a2.5 2.5 0 0 1 5 0V7",
  plus: "M8 3v10M3 8h10",
  refresh: "M13 8a5 5 0 1 1-1.5-3.5L13 6M13 2.5V6H9.5",
  theme: "M13.5 9.5a5.7 5.7 0 1 1-7-7 5 5 0 0 0 7 7z",
};

export function Icon({ name }: { name: keyof typeof ICONS }): JSX.Element {
  return (
    <svg class={`icon ${name}`} viewBox="0 0 16 16" aria-hidden="true">
      <path d={ICONS[name]} />
    </svg>
  );
}

export function IconButton(props: {
  icon: keyof typeof ICONS;
  label: string;
  onClick: () => void;
}): JSX.Element {
  return (
    <button type="button" class="square" aria-label={props.label} title={props.label} onClick={props.onClick}>
      <Icon name={props.icon} />
    </button>
  );
}

export function Checkbox({
  isOn,
  set,
  children,
}: Parent & { isOn: boolean; set: (isOn: boolean) => void }): JSX.Element {
  return (
    <label>
      <input type="checkbox" checked={isOn} onChange={() => set(!isOn)} />
      {children}
    </label>
  );
}

interface FieldProps {
  label: string;
  value: string;
  set: (value: string) => void;
  /** Makes it a field for a password. */
  password?: "current-password" | "new-password";
  isOptional?: boolean;
  /** Tells password managers whose password the form has. */
  isUser?: boolean;
}

export function Field({ label, value, set, password, isOptional, isUser }: FieldProps): JSX.Element {
  const common = {
    value,
    required: !isOptional,
    onInput: (event: Event) => set((event.target as HTMLInputElement).value),
  };
  return (
    <label>
      {label}
      {password ? (
        <input {...common} type="password" autocomplete={password} />
      ) : (
        <input
          {...common}
          spellcheck={false}
          autocapitalize="off"
          autocomplete={isUser ? "username" : "off"}
        />
      )}
    </label>
  );
}

export function Badge({ tone = "plain", children }: Parent & { tone?: Tone }): JSX.Element {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Card({
  title,
  tools,
  children,
}: Parent & { title: string; tools?: ComponentChildren }): JSX.Element {
  return (
    <section class="card">
      <div class="bar">
        <h2>{title}</h2>
        {tools}
      </div>
      {children}
    </section>
  );
}

export function Stat({
  label,
  value,
  tone,
  children,
}: Parent & { label: string; value: string; tone?: Tone }): JSX.Element {
  return (
    <div class="card stat">
      <dt>{label}</dt>
      <dd class={`figure ${tone ?? ""}`}>{value}</dd>
      <dd class="muted">{children}</dd>
    </div>
  );
}

/** A bar that illustrates a number next to it. */
export function Meter({ share, tone = "good" }: { share: number; tone?: Tone }): JSX.Element {
  return (
    <span class={`meter ${tone}`}>
      <span style={{ width: `${Math.min(1, share) * 100}%` }} />
    </span>
  );
}

export function Table({
  label,
  columns,
  children,
}: Parent & { label: string; columns: string[] }): JSX.Element {
  return (
    <div class="scroll" role="group" aria-label={label} tabIndex={0}>
      <table>
        <thead>
          <tr>
            {columns.map((column) => (
              <th key={column}>{column}</th>
            ))}
          </tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
    </div>
  );
}

interface ChoiceProps {
  label: string;
  options: [id: string, text: string][];
  current: string;
  href: (id: string) => string;
  look?: "tabs" | "segments";
}

/** Links of which one is current. */
export function Choice({ label, options, current, href, look = "segments" }: ChoiceProps): JSX.Element {
  return (
    <nav class={look} aria-label={label}>
      {options.map(([id, text]) => (
        <a key={id} href={href(id)} aria-current={id === current}>
          {text}
        </a>
      ))}
    </nav>
  );
}

/** A key with a link for each of its folders. */
export function Path({ path, href }: { path: string; href: (prefix: string) => string }): JSX.Element {
  const parts = segments(path);
  return (
    <span class="data path">
      {parts.slice(0, -1).map((part, at) => (
        <a key={at} href={href(parts.slice(0, at + 1).join(""))}>
          {part}
          <wbr />
        </a>
      ))}
      {parts.at(-1)}
    </span>
  );
}

/** A sentence with commands between backticks. */
export function Prose({ text }: { text: string }): JSX.Element {
  return <>{text.split("`").map((part, at) => (at % 2 ? <code key={at}>{part}</code> : part))}</>;
}

export function Empty({ children }: Parent): JSX.Element {
  return <div class="empty">{children}</div>;
}
