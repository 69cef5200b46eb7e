// The buttons of a folder, and the dialogs that download and delete it.
import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { Moment, Streams } from "../../api";
import { call, type Result, stream } from "../../lib/client";
import { saveFile } from "../../lib/download";
import { count, segments } from "../../lib/format";
import { useCall, useNewLogin } from "../../lib/hooks";
import { mayChange, mayChangeBelow, mayRead, type Session } from "../../lib/session";
import { Prose } from "../../parts/basics";
import { Confirm, Dialog } from "../../parts/dialog";
import { Await, Notice } from "../../parts/notice";
import { TransferActions, Upload } from "./transfer";
import { Bypass } from "./write";

interface Props {
  folder: string;
  moment: Moment;
  onClose: () => void;
}

export function FolderActions({
  folder,
  moment,
  session,
  refresh,
}: Omit<Props, "onClose"> & { session: Session; refresh: () => void }): JSX.Element {
  const [dialog, setDialog] = useState<"download" | "upload" | "deletion">();
  const target = { key: folder, isPrefix: true };
  // A prefix from the search need not be a folder.
  const isPresentFolder = !moment.revision && folder.endsWith("/");
  const close = (): void => {
    setDialog(undefined);
    refresh();
  };
  return (
    <>
      {mayRead(session, target) && <button onClick={() => setDialog("download")}>Download</button>}
      {!moment.revision && mayChangeBelow(session, folder) && (
        <button onClick={() => setDialog("upload")}>Upload</button>
      )}
      {isPresentFolder && <TransferActions target={target} session={session} refresh={refresh} />}
      {isPresentFolder && mayChange(session, target) && (
        <button onClick={() => setDialog("deletion")}>Delete folder</button>
      )}
      {dialog === "upload" && <Upload onClose={close} />}
      {dialog === "download" && (
        <Download folder={folder} moment={moment} onClose={() => setDialog(undefined)} />
      )}
      {dialog === "deletion" && <Deletion folder={folder} onClose={close} />}
    </>
  );
}

function fileName(folder: string): string {
  const name = segments(folder).at(-1)?.replaceAll("/", "") ?? "";
  return `${name || "keys"}.json`;
}

function Download({ folder, moment: { revision, timeline }, onClose }: Props): JSX.Element {
  // Each new object starts the download again.
  const [attempt, setAttempt] = useState({ reveal: false });
  useNewLogin(onClose);
  const [result, setResult] = useState<Result<Streams["export"]>>();
  const [isSaved, setSaved] = useState(false);
  const parts = useRef<Blob[]>([]);

  useEffect(() => {
    const abort = new AbortController();
    parts.current = [];
    void stream("export", { prefix: folder, revision, timeline, ...attempt }, abort.signal, (result) => {
      setResult(result);
      if (!result.data) return;
      parts.current.push(new Blob([result.data.text]));
      // Only a whole file is saved.
      if (result.data.isDone && !result.data.secrets) {
        saveFile(fileName(folder), parts.current);
        setSaved(true);
      }
    });
    return () => abort.abort();
  }, [folder, revision, timeline, attempt]);

  const restart = (reveal: boolean): void => {
    setResult(undefined);
    setAttempt({ reveal });
  };
  const saveWithoutSecrets = (): void => {
    saveFile(fileName(folder), parts.current);
    setSaved(true);
  };
  const data = result?.data;
  const needsChoice = data?.isDone && !isSaved;
  return (
    <Dialog title="Download keys" onClose={onClose}>
      <p class="data">{folder || "All keys"}</p>
      {result?.problem && <Notice problem={result.problem} retry={() => restart(attempt.reveal)} />}
      {!result?.problem && !data?.isDone && (
        <progress
          aria-label="Read keys"
          value={data && data.keys + data.leased + data.secrets}
          max={data?.total}
        />
      )}
      {needsChoice && (
        <p class="notice warning" role="status">
          {count(data.secrets, "key")} may hold Secrets, which are not loaded until you ask. The file is not
          encrypted.
        </p>
      )}
      {data && isSaved && (
        <div role="status">
          <p>
            Downloaded {count(data.keys, "key")} at revision {data.revision}.{" "}
            <Prose text="`etcdctl import` reads this file." />
          </p>
          {data.leased > 0 && <p>Left out: {count(data.leased, "key")} with a lease.</p>}
          {data.secrets > 0 && <p>Left out: {count(data.secrets, "key")} that may hold Secrets.</p>}
        </div>
      )}
      <div class="actions">
        <button name="cancel" onClick={onClose}>
          {isSaved ? "Close" : "Cancel"}
        </button>
        {needsChoice && (
          <>
            <button onClick={() => restart(true)}>Include Secrets</button>
            <button class="primary good" onClick={saveWithoutSecrets}>
              Leave Secrets out
            </button>
          </>
        )}
      </div>
    </Dialog>
  );
}

function Deletion({ folder, onClose }: Omit<Props, "moment">): JSX.Element {
  const counted = useCall("countFolder", { prefix: folder });
  const { data } = counted;
  return (
    <Dialog
      title={data?.count ? `Delete ${count(data.count, "key")}?` : "Delete this folder?"}
      onClose={onClose}
    >
      <p class="data">{folder}</p>
      <Await loaded={counted}>
        {({ count: keys, revision, hasObjects }) =>
          keys ? (
            <>
              <p class="muted">
                This includes all subfolders, and keys with a lease. Nothing is deleted if the folder has
                changed since revision {revision}.
              </p>
              {hasObjects && <Bypass />}
              <Confirm
                verb={`Delete ${count(keys, "key")}`}
                tone="critical"
                send={() => call("deleteFolder", { prefix: folder, revision, count: keys })}
                retry={counted.retry}
                onDone={onClose}
                onCancel={onClose}
              />
            </>
          ) : (
            <p>This folder has no keys.</p>
          )
        }
      </Await>
      {!data?.count && (
        <div class="actions">
          <button name="cancel" onClick={onClose}>
            Close
          </button>
        </div>
      )}
    </Dialog>
  );
}
