// Shows a value, or its difference from another, in the format that the user chooses.
import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { Content, Value } from "../../api";
import {
  bestFormat,
  FORMATS,
  formatsOf,
  fromBase64,
  render,
  secretTexts,
  withoutManagedFields,
} from "../../lib/content";
import { saveFile } from "../../lib/download";
import { segments } from "../../lib/format";
import { link, type Params } from "../../lib/route";
import { Choice, Empty, Icon, Table } from "../../parts/basics";
import { Code, Diff, visible } from "../../parts/code";

export interface ViewerProps {
  params: Params;
  reveal: boolean;
  setReveal: (reveal: boolean) => void;
}

interface Props extends ViewerProps {
  /** Null if the key did not exist. Without this property, only `after` is shown. */
  before?: Value | null;
  after: Value | null;
}

export function Viewer({ before, after, params, reveal, setReveal }: Props): JSX.Element {
  const [showsManaged, setShowsManaged] = useState(false);
  const { formats, format, full, short } = useMemo(() => {
    const contents = [before?.content, after?.content].filter((content) => !!content);
    const isKubernetes = Boolean(before?.kind ?? after?.kind);
    const formats = formatsOf(contents);
    const format = formats.find((format) => format === params.format) ?? bestFormat(contents, isKubernetes);
    const full = [before, after].map((value) => (value?.content ? render(value.content, format) : ""));
    return {
      formats,
      format,
      full,
      short: isKubernetes && format === "yaml" ? full.map(withoutManagedFields) : full,
    };
  }, [before, after, params.format]);
  if (before?.content === null || after?.content === null) {
    return (
      <Empty>
        <Icon name="lock" />
        Secrets are not loaded until you ask.{after?.note && ` This value may be one: ${after.note}.`}
        <button onClick={() => setReveal(true)}>Reveal</button>
      </Empty>
    );
  }
  const [old = "", text = ""] = showsManaged ? full : short;
  const single = before === undefined && after?.content;
  const secrets = single && after.isSecret && after.kind ? secretTexts(single) : [];
  return (
    <>
      <div class="bar tools">
        <Choice
          label="Format"
          options={formats.map((id) => [id, FORMATS[id]])}
          current={format}
          href={(format) => link("keys", { ...params, format })}
        />
        {full.some((text, at) => text !== short[at]) && (
          <label>
            <input type="checkbox" checked={showsManaged} onChange={() => setShowsManaged(!showsManaged)} />{" "}
            Managed fields
          </label>
        )}
        {reveal && <button onClick={() => setReveal(false)}>Hide</button>}
        {single && (
          <>
            <Copy key={format} text={text} />
            <button title="Save the stored bytes" onClick={() => download(params.key ?? "", single)}>
              Download
            </button>
          </>
        )}
      </div>
      {after?.note && <p class="notice note">{after.note.charAt(0).toUpperCase() + after.note.slice(1)}.</p>}
      {secrets.length > 0 && (
        <div class="above">
          <Table label="Decoded data" columns={["Name", "Decoded data"]}>
            {secrets.map(([name, text]) => (
              <tr key={name}>
                <td>{visible(name)}</td>
                <td class="data wide">{visible(text)}</td>
              </tr>
            ))}
          </Table>
        </div>
      )}
      {single ? <Code text={text} format={format} /> : <Diff before={old} after={text} format={format} />}
    </>
  );
}

function Copy({ text }: { text: string }): JSX.Element {
  const [result, setResult] = useState<string>();
  const copy = (): void => {
    navigator.clipboard.writeText(text).then(
      () => setResult("Copied"),
      () => setResult("The browser denies copying"),
    );
  };
  return (
    <button aria-live="polite" onClick={copy} onBlur={() => setResult(undefined)}>
      {result ?? "Copy"}
    </button>
  );
}

function download(key: string, content: Content): void {
  saveFile(`${segments(key).at(-1)}.bin`, [fromBase64(content.base64).slice()]);
}
