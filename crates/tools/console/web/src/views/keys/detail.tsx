// One key: its value or its history, and the buttons that change it.
import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { Value } from "../../api";
import { size, whole } from "../../lib/format";
import { followedBy, useCall, useNewLogin, useRecovery } from "../../lib/hooks";
import { integer, link, type ViewProps } from "../../lib/route";
import { mayChange } from "../../lib/session";
import { Choice, Empty, Path } from "../../parts/basics";
import { Await } from "../../parts/notice";
import { History } from "./history";
import { sameTree } from "./moment";
import { Restore } from "./restore";
import { TransferActions } from "./transfer";
import { Viewer } from "./viewer";
import { Deletion, Editor } from "./write";

const FOLLOW_INTERVAL_MS = 1000;

interface Props extends ViewProps {
  name: string;
  epoch: number;
  refresh: () => void;
  /** Is called when the key turns out to be deleted, or created. */
  onKeysChanged: () => void;
}

export function Detail({ name, params, session, epoch, refresh, onKeysChanged }: Props): JSX.Element {
  const { prefix = "", format } = params;
  const tab = params.tab === "history" ? "history" : "value";
  const revision = integer(params.revision ?? params.at);
  const timeline = revision && integer(params.timeline);
  const [reveal, setReveal] = useState(false);
  useNewLogin(() => setReveal(false));
  // A dialog keeps the version that the user has seen.
  const [dialog, setDialog] = useState<{ Dialog: typeof Deletion; value: Value }>();
  const [reloads, setReloads] = useState(0);
  const loaded = useCall("value", tab === "value" ? { key: name, revision, timeline, reveal } : null, {
    epoch: epoch + reloads,
  });
  const value = loaded.data;
  const isFollowed = tab === "value" && !revision && session.mode !== "snapshot";
  const isPolled = isFollowed || (tab === "history" && session.mode !== "snapshot");
  const latest = useCall("revision", isPolled ? { key: name } : null, { intervalMs: FOLLOW_INTERVAL_MS });
  // After a restore, the key can have the same revision and another value.
  useRecovery(latest, () => setReloads((old) => old + 1));
  const exists = latest.data === undefined ? undefined : latest.data > 0;
  const existed = useRef(true);
  useEffect(() => {
    if (exists === undefined || exists === existed.current) return;
    existed.current = exists;
    onKeysChanged();
  }, [exists, onKeysChanged]);
  const isOutdated =
    value !== undefined && latest.data !== undefined && latest.data !== (value?.revision ?? 0);
  useEffect(() => {
    if (isOutdated) setReloads((old) => old + 1);
  }, [isOutdated, latest.data]);
  const target = { key: name, isPrefix: false };
  const href = (tab: string, tree = sameTree(params)): string =>
    link("keys", { ...tree, find: params.find, key: name, format, tab: tab === "value" ? "" : tab });
  const folderHref = (folder: string): string =>
    link("keys", { ...sameTree(params), prefix: folder.startsWith(prefix) ? prefix : "", folder });
  const viewer = { params, reveal, setReveal };
  const close = (written?: string): void => {
    setDialog(undefined);
    if (written) refresh();
    else setReloads(reloads + 1);
  };
  return (
    <>
      <div class="bar">
        <a class="button back" href={link("keys", { ...sameTree(params), find: params.find })}>
          Back
        </a>
        <h2 title={name}>
          <Path path={name} href={folderHref} />
        </h2>
        <Restore
          target={{ ...target, revision, timeline }}
          exists={Boolean(value)}
          session={session}
          refresh={refresh}
        />
        {isFollowed && (
          <TransferActions target={target} exists={Boolean(value)} session={session} refresh={refresh} />
        )}
        {mayChange(session, target) && value && !revision && (
          <>
            {value.content && <button onClick={() => setDialog({ Dialog: Editor, value })}>Edit</button>}
            <button onClick={() => setDialog({ Dialog: Deletion, value })}>Delete</button>
          </>
        )}
      </div>
      <Choice
        look="tabs"
        label="Key"
        options={[
          ["value", "Value"],
          ["history", "History"],
        ]}
        current={tab}
        href={href}
      />
      {value !== undefined && revision > 0 && (
        <div class="notice note">
          <p>
            This is the key at revision {revision}.
            {value && value.revision < revision && ` It was written in revision ${value.revision}.`}
          </p>
          <a href={href("value", { prefix })}>Show the latest</a>
        </div>
      )}
      {tab === "history" ? (
        <History name={name} epoch={epoch} latest={latest} hasBackup={session.hasBackup} {...viewer} />
      ) : (
        <Await loaded={followedBy(loaded, latest)}>
          {(value) =>
            value ? (
              <>
                <Facts {...value} />
                <Viewer after={value} {...viewer} />
              </>
            ) : (
              <Empty>
                This key does not exist. <a href={href("history")}>Look at its history</a>
              </Empty>
            )
          }
        </Await>
      )}
      {dialog && <dialog.Dialog name={name} value={dialog.value} onClose={close} />}
    </>
  );
}

function Facts(value: Value): JSX.Element {
  const facts = {
    Kind: value.kind,
    Size: size(value.size),
    Version: whole(value.version),
    Modified: `revision ${value.revision}`,
    Created: `revision ${value.created}`,
    Lease: value.lease && <a href={link("leases", { id: value.lease })}>{value.lease}</a>,
  };
  return (
    <dl class="facts">
      {Object.entries(facts).map(
        ([name, fact]) =>
          fact && (
            <div key={name}>
              <dt>{name}</dt>
              <dd>{fact}</dd>
            </div>
          ),
      )}
    </dl>
  );
}
