// The buttons and dialogs that copy, rename and upload keys.
import type { JSX } from "preact";
import { useRef, useState } from "preact/hooks";
import type { Problem } from "../../api";
import { toBase64 } from "../../lib/content";
import { size } from "../../lib/format";
import { useCall } from "../../lib/hooks";
import { link } from "../../lib/route";
import { mayChange, mayChangeBelow, mayRead, type Session, type Target } from "../../lib/session";
import { Checkbox, Field, Prose } from "../../parts/basics";
import { Notice } from "../../parts/notice";
import { PlanDialog } from "./plan";

/** In Base64, this is within the server's limit for a request. */
const FILE_BYTES_MAX = 12_000_000;
const CHANGED: Problem = {
  problem: "The file has changed since the preview. Nothing was written.",
  advice: "Choose it again.",
};

interface Props {
  target: Target;
  /** Without it, only a dialog that is open stays, as it must while its rename removes the key. */
  exists?: boolean;
  session: Session;
  refresh: () => void;
}

export function TransferActions({ target, exists = true, session, refresh }: Props): JSX.Element {
  const [verb, setVerb] = useState<"Copy" | "Rename">();
  const close = (written?: string): void => {
    setVerb(undefined);
    refresh();
    if (written && verb === "Rename")
      location.assign(link("keys", { [target.isPrefix ? "folder" : "key"]: written }));
  };
  return (
    <>
      {exists && mayRead(session, target) && mayChangeBelow(session, "") && (
        <button onClick={() => setVerb("Copy")}>Copy to</button>
      )}
      {exists && mayChange(session, target) && <button onClick={() => setVerb("Rename")}>Rename</button>}
      {verb && <Transfer verb={verb} target={target} onClose={close} />}
    </>
  );
}

function Transfer({
  verb,
  target: { key: from, isPrefix: isFolder },
  onClose,
}: {
  verb: string;
  target: Target;
  /** Gets the new name if a key was written. */
  onClose: (written?: string) => void;
}): JSX.Element {
  const [name, setName] = useState(from);
  const [overwrite, setOverwrite] = useState(false);
  const [isSubmitted, setSubmitted] = useState(false);
  const to = isFolder && !name.endsWith("/") ? `${name}/` : name;
  const request = { from, to, isFolder, isRename: verb === "Rename", overwrite };
  const preview = useCall("transfer", isSubmitted ? request : null);
  const submit = (event: Event): void => {
    event.preventDefault();
    if (isSubmitted) preview.retry();
    setSubmitted(true);
  };
  const type = (text: string): void => {
    setName(text);
    setSubmitted(false);
  };
  return (
    <PlanDialog
      title={`${verb} this ${isFolder ? "folder" : "key"}`}
      subject={from}
      verb={verb}
      preview={isSubmitted ? preview : undefined}
      onClose={(hasWritten) => onClose(hasWritten ? to : undefined)}
    >
      <form class="inline" onSubmit={submit}>
        <Field label="New name" value={name} set={type} />
        <button>Preview</button>
      </form>
      <Overwrite isOn={overwrite} set={setOverwrite} />
    </PlanDialog>
  );
}

function Overwrite(props: { isOn: boolean; set: (isOn: boolean) => void }): JSX.Element {
  return (
    <div class="options">
      <Checkbox {...props}>Overwrite keys that exist with other contents</Checkbox>
    </div>
  );
}

export function Upload({ onClose }: { onClose: () => void }): JSX.Element {
  const [chosen, setChosen] = useState<{ file?: string; problem?: Problem }>({});
  const [overwrite, setOverwrite] = useState(false);
  const { file, problem } = chosen;
  const preview = useCall("upload", file === undefined ? null : { file, overwrite });
  const source = useRef<File>(null);
  const picker = useRef<HTMLInputElement>(null);
  /** Returns whether the file could be read. */
  const load = async (picked: File): Promise<boolean> => {
    source.current = picked;
    setChosen({});
    const result = await read(picked);
    // A small file can overtake a large one that was chosen before it.
    if (picked === source.current) setChosen(result);
    return !result.problem;
  };
  const choose = (input: HTMLInputElement): void => {
    const picked = input.files?.[0];
    // Chromium reports no change if the input already has the chosen path.
    input.value = "";
    if (picked) void load(picked);
  };
  // Chromium only reads a corrected file after it has been chosen again.
  const loadAgain = async (): Promise<void> => {
    if (source.current && !(await load(source.current))) picker.current?.click();
  };
  // Browsers either refuse to read a file that has changed, or return its new contents.
  const isUnchanged = async (): Promise<boolean> => {
    if (source.current && (await read(source.current)).file === file) return true;
    setChosen({ problem: CHANGED });
    return false;
  };
  return (
    <PlanDialog
      title="Upload keys"
      subject={source.current?.name}
      verb="Write"
      verify={isUnchanged}
      preview={file === undefined ? undefined : { ...preview, retry: () => void loadAgain() }}
      onClose={onClose}
    >
      <p class="muted">
        <Prose text="Choose a file from “Download”, `etcdctl export` or `etcdctl get -w json`. The keys keep the names that they have in it." />
      </p>
      <input ref={picker} type="file" aria-label="File" onChange={(event) => choose(event.currentTarget)} />
      <Overwrite isOn={overwrite} set={setOverwrite} />
      {problem && <Notice problem={problem} />}
    </PlanDialog>
  );
}

async function read(file: File): Promise<{ file?: string; problem?: Problem }> {
  if (file.size > FILE_BYTES_MAX) {
    return {
      problem: {
        problem: `The file has more than ${size(FILE_BYTES_MAX)}.`,
        advice: "Use `etcdctl import`.",
      },
    };
  }
  try {
    return { file: toBase64(new Uint8Array(await file.arrayBuffer())) };
  } catch {
    return { problem: { problem: "The browser cannot read the file.", advice: "Choose it again." } };
  }
}
