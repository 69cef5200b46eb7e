// The tree of keys. Each open folder loads its entries page by page.
import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Calls, Entry } from "../../api";
import { count, relative, whole } from "../../lib/format";
import { type Pages, useCall, usePages } from "../../lib/hooks";
import { link, type Params } from "../../lib/route";
import { Badge, Empty, Icon, Prose } from "../../parts/basics";
import { Await, ReadAt } from "../../parts/notice";
import { Matches } from "./matches";
import { momentOf, sameTree } from "./moment";

/** Down to this level, a folder opens by itself if it is the only one. */
const AUTO_OPEN_LEVEL_MAX = 6;
const ENTRIES_MIN = 100;

interface TreeProps {
  root: string;
  params: Params;
  epoch: number;
}

interface LevelProps {
  tree: TreeProps;
  prefix: string;
  level: number;
}

const following = ({ next }: Calls["keys"][1]): { from: string } | null => (next ? { from: next } : null);

export function Tree(tree: TreeProps): JSX.Element {
  const moment = momentOf(tree.params);
  const pages = usePages("keys", { prefix: tree.root, ...moment }, following, tree.epoch);
  const [hasFocus, setFocus] = useState(false);
  return (
    <Await loaded={pages}>
      {([first]) =>
        first?.total || first?.entries.length ? (
          <>
            <div
              class="tree"
              role="tree"
              aria-label="Keys"
              tabIndex={hasFocus ? -1 : 0}
              onKeyDown={navigate}
              onFocus={enter}
              onFocusIn={() => setFocus(true)}
              onFocusOut={() => setFocus(false)}
            >
              <Level tree={tree} prefix={tree.root} level={1} pages={pages} />
            </div>
            <p class="foot">
              <span role="status">
                {count(first.total, "key")}
                {moment.revision > 0 && ` at revision ${moment.revision}`}
              </span>
              . <ReadAt {...pages} />
            </p>
          </>
        ) : (
          <>
            <Empty>
              {tree.root ? "No key starts with this prefix." : "There are no keys."}
              <ReadAt {...pages} />
              <a href={link("keys", { prefix: tree.root, tab: "earlier" })}>Look for deleted keys</a>
              {/[^/]$/.test(tree.root) && (
                <a href={link("keys", { key: tree.root, tab: "history" })}>
                  Look for a deleted key of this name
                </a>
              )}
            </Empty>
            {tree.root && <Matches key={tree.epoch} params={tree.params} />}
          </>
        )
      }
    </Await>
  );
}

/** Passes the focus from the Tab key on to a row. */
function enter(event: FocusEvent): void {
  const tree = event.currentTarget as HTMLElement;
  const row = tree.querySelector("[aria-selected=true]") ?? tree.firstElementChild;
  if (tree.matches(":focus-visible")) (row as HTMLElement).focus();
}

/** Implements the keys of ARIA's tree pattern. All rows are siblings in the document. */
function navigate(event: KeyboardEvent): void {
  const rows = [...(event.currentTarget as HTMLElement).children] as HTMLElement[];
  const row = event.target as HTMLElement;
  const at = rows.indexOf(row);
  const isParent = (other: HTMLElement): boolean => Number(other.ariaLevel) < Number(row.ariaLevel);
  const actions: Partial<Record<string, () => void>> = {
    ArrowDown: () => rows[at + 1]?.focus(),
    ArrowUp: () => rows[at - 1]?.focus(),
    ArrowRight: () => (row.ariaExpanded === "true" ? rows[at + 1]?.focus() : row.click()),
    ArrowLeft: () =>
      row.ariaExpanded === "true" ? row.click() : rows.slice(0, at).findLast(isParent)?.focus(),
    Home: () => rows[0]?.focus(),
    End: () => rows.at(-1)?.focus(),
    " ": () => row.click(),
  };
  const action = actions[event.key];
  if (!action || event.altKey || event.metaKey) return;
  event.preventDefault();
  action();
}

function item(level: number): object {
  return { role: "treeitem", "aria-level": level, tabIndex: -1, style: { "--level": level } };
}

/** Returns the entry that leads from `prefix` to the selection. The count of a folder is not known. */
function towardsSelection(prefix: string, { key, folder }: Params): Entry | undefined {
  const selection = key ?? folder;
  if (!selection?.startsWith(prefix)) return undefined;
  const end = selection.indexOf("/", Math.max(1, prefix.length)) + 1;
  if (end) return { key: selection.slice(0, end), count: 0 };
  return key ? { key, count: null } : undefined;
}

function Level({ pages, ...place }: LevelProps & { pages: Pages<"keys"> }): JSX.Element {
  const { tree, prefix, level } = place;
  const { data, problem } = pages;
  const moment = momentOf(tree.params);
  const entries = data?.flatMap((page) => page.entries) ?? [];
  const from = data?.at(-1)?.next;
  const left = entries.reduce((left, entry) => left - (entry.count ?? 1), data?.[0]?.total ?? 0);
  const isAlone =
    !from &&
    level <= AUTO_OPEN_LEVEL_MAX &&
    entries.length <= 2 &&
    entries.filter(({ count }) => count).length === 1;
  const selected = towardsSelection(prefix, tree.params);
  // A selection beyond the loaded pages is shown after them, if it exists.
  const beyond = from && selected && !entries.some(({ key }) => key === selected.key) ? selected : undefined;
  const found = useCall("keys", beyond ? { prefix: beyond.key, ...moment } : null, { epoch: tree.epoch }).data
    ?.entries[0];
  const row = (entry: Entry): JSX.Element => (
    <Row key={entry.key} {...place} entry={entry} isAlone={isAlone} />
  );
  // The server ends a page early if the cluster is slow.
  useLayoutEffect(() => {
    if (from && !problem && entries.length < ENTRIES_MIN) pages.more();
  });
  const more = (event: MouseEvent): void => {
    // The new rows follow the focused one.
    ((event.currentTarget as HTMLElement).previousElementSibling as HTMLElement | null)?.focus();
    pages.more();
  };
  return (
    <>
      {entries.map(row)}
      {problem && level > 1 && (
        <button {...item(level)} class="critical" onClick={pages.retry}>
          <span>
            {problem.problem} <Prose text={problem.advice} /> <u>Try again</u>
          </span>
        </button>
      )}
      {!data && !problem && (
        <div {...item(level)} class="muted loading">
          Loading…
        </div>
      )}
      {from && (
        <button {...item(level)} onClick={more}>
          <Icon name="plus" />
          <span class="label">{pages.isLoading ? "Loading…" : "Show more"}</span>
          {left > 0 && <span class="count">{count(left, "key")} left</span>}
        </button>
      )}
      {beyond &&
        found &&
        (beyond.count !== null || found.key === beyond.key) &&
        row(found.key === beyond.key ? { ...beyond, now: found.now } : beyond)}
    </>
  );
}

function Row({
  tree,
  prefix,
  level,
  entry,
  isAlone,
}: LevelProps & { entry: Entry; isAlone: boolean }): JSX.Element {
  const { key, folder, tab } = tree.params;
  const isFolder = entry.count !== null;
  const isSelected = entry.key === (isFolder ? folder : key);
  const inside = isFolder && !isSelected && (key ?? folder)?.startsWith(entry.key) && (key ?? folder);
  const [isOpen, setOpen] = useState(isFolder && (isAlone || isSelected));
  const pages = usePages(
    "keys",
    isOpen ? { prefix: entry.key, ...momentOf(tree.params) } : null,
    following,
    tree.epoch,
  );
  const ref = useRef<HTMLAnchorElement>(null);
  useLayoutEffect(() => {
    if (inside) setOpen(true);
    if (isSelected) ref.current?.scrollIntoView({ block: "nearest" });
  }, [inside, isSelected]);
  // On a slow cluster, only a later page shows that the folder is alone.
  useLayoutEffect(() => {
    if (isFolder && isAlone) setOpen(true);
  }, [isFolder, isAlone]);
  const href = link("keys", {
    ...sameTree(tree.params),
    ...(isFolder ? { folder: entry.key } : { key: entry.key, tab }),
  });
  const total = pages.data?.[0]?.total ?? entry.count;
  return (
    <>
      <a
        ref={ref}
        {...item(level)}
        href={href}
        title={entry.key}
        aria-selected={isSelected}
        aria-expanded={isFolder ? isOpen : undefined}
        onClick={() => setOpen(isFolder && !isOpen)}
      >
        <Icon name={isFolder ? "chevron" : "key"} />
        <span class="label data">{relative(entry.key, prefix)}</span>
        {entry.now === 0 && <Badge tone="critical">deleted</Badge>}
        {!!entry.now && entry.now < (entry.count ?? 0) && (
          <Badge tone="warning">{whole(entry.now)} now</Badge>
        )}
        {!!total && <span class="count">{whole(total)}</span>}
      </a>
      {isOpen && <Level tree={tree} prefix={entry.key} level={level + 1} pages={pages} />}
    </>
  );
}
