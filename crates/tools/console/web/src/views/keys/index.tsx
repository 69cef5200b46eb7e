// The tree of keys, beside the selected key or the changes in the selected folder.
import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { useDelayedEpoch } from "../../lib/hooks";
import { link, type Params, type ViewProps } from "../../lib/route";
import { mayChangeBelow } from "../../lib/session";
import { Choice, Empty, IconButton } from "../../parts/basics";
import { Changes } from "./changes";
import { Detail } from "./detail";
import { Earlier } from "./earlier";
import { FolderActions } from "./folder";
import { Matches } from "./matches";
import { MomentBar, momentOf, sameTree } from "./moment";
import { Tree } from "./tree";
import { Editor } from "./write";

const TYPING_PAUSE_MS = 250;
const SEARCHES: [string, string][] = [
  ["", "Prefix"],
  ["keys", "Any part"],
  ["values", "Also values"],
];

export function Keys({ params, session }: ViewProps): JSX.Element {
  const { prefix = "", find = "", key, folder = prefix } = params;
  const [epoch, setEpoch] = useState(0);
  // The tree follows the creations and deletions that the view beside it notices.
  const [treeEpoch, onKeysChanged] = useDelayedEpoch();
  const [isCreating, setCreating] = useState(false);
  const refresh = (): void => setEpoch((old) => old + 1);
  const onCreated = (created?: string): void => {
    setCreating(false);
    if (!created) return;
    refresh();
    location.assign(link("keys", { prefix, key: created }));
  };
  return (
    <div class={key ? "browser has-key" : "browser"}>
      <section class="card sidebar" aria-label="Keys">
        <MomentBar key={params.at} params={params} session={session} />
        <Choice
          label="Search in"
          look="tabs"
          options={SEARCHES}
          current={find}
          href={(find) => link("keys", { ...sameTree(params), find })}
        />
        <div class="bar">
          <Search params={params} />
          {session.mode !== "snapshot" && <IconButton icon="refresh" label="Refresh" onClick={refresh} />}
          {mayChangeBelow(session, "") && !params.at && (
            <IconButton icon="plus" label="New key" onClick={() => setCreating(true)} />
          )}
        </div>
        {find && prefix ? (
          <Matches key={epoch} params={params} />
        ) : (
          <Tree key={prefix} root={prefix} params={params} epoch={epoch + treeEpoch} />
        )}
      </section>
      <section class="card detail">
        {key ? (
          <Detail
            key={key}
            name={key}
            params={params}
            session={session}
            epoch={epoch}
            refresh={refresh}
            onKeysChanged={onKeysChanged}
          />
        ) : find && prefix ? (
          <Empty>Choose a key to see its value and history.</Empty>
        ) : session.mode === "snapshot" || params.at || params.tab === "earlier" ? (
          <Earlier
            key={folder}
            folder={folder}
            params={params}
            session={session}
            epoch={epoch}
            refresh={refresh}
          />
        ) : (
          <Changes
            key={folder}
            folder={folder}
            prefix={prefix}
            session={session}
            onKeysChanged={onKeysChanged}
          >
            <FolderActions folder={folder} moment={momentOf(params)} session={session} refresh={refresh} />
          </Changes>
        )}
      </section>
      {isCreating && <Editor name={key?.replace(/[^/]*$/, "") ?? folder} onClose={onCreated} />}
    </div>
  );
}

function Search({ params }: { params: Params }): JSX.Element {
  const { prefix = "", find, at, timeline } = params;
  const hasKey = Boolean(params.key);
  const input = useRef<HTMLInputElement>(null);
  const [typed, setTyped] = useState<string>();
  useEffect(() => {
    if (typed === prefix) return setTyped(undefined);
    if (typed === undefined) return;
    const timer = setTimeout(
      () => location[hasKey ? "assign" : "replace"](link("keys", { prefix: typed, find, at, timeline })),
      TYPING_PAUSE_MS,
    );
    return () => clearTimeout(timer);
  }, [typed, prefix, find, at, timeline, hasKey]);
  useEffect(() => {
    const focus = (event: KeyboardEvent): void => {
      if (event.key !== "/" || (event.target as Element).closest("input, dialog")) return;
      event.preventDefault();
      input.current?.focus();
    };
    addEventListener("keydown", focus);
    return () => removeEventListener("keydown", focus);
  }, []);
  return (
    <input
      ref={input}
      type="search"
      aria-label="Search keys"
      aria-keyshortcuts="/"
      placeholder="Search keys"
      spellcheck={false}
      autocapitalize="off"
      value={typed ?? prefix}
      onInput={(event) => setTyped(event.currentTarget.value)}
      onKeyDown={({ key }) =>
        key === "ArrowDown" && document.querySelector<HTMLElement>(".tree > *")?.focus()
      }
    />
  );
}
