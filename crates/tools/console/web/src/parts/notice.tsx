// Problems, shown in the place of what is missing.
import type { ComponentChildren, JSX } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { Problem } from "../api";
import { clock, instant } from "../lib/format";
import type { Loaded } from "../lib/hooks";
import { Prose } from "./basics";

export function Notice({ problem, retry }: { problem: Problem; retry?: () => void }): JSX.Element {
  const ref = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const notice = ref.current;
    // The keyboard would start again at the top of the page if the button took the focus with it.
    return () => {
      const place = notice?.parentElement;
      if (!place || !notice.contains(document.activeElement)) return;
      place.tabIndex = -1;
      place.focus();
    };
  }, []);
  return (
    <div ref={ref} class="notice critical" role="alert">
      <p>
        <strong>{problem.problem}</strong> <Prose text={problem.advice} />
      </p>
      {retry && <button onClick={retry}>Try again</button>}
    </div>
  );
}

export type Age = Pick<Loaded<unknown>, "readAt" | "isStale">;

/** Warns of stale data. The elements after it lose their colours. */
export function Stale({ readAt = 0, isStale }: Age): JSX.Element | null {
  if (!isStale) return null;
  return (
    <p class="notice warning stale" role="status">
      This may be out of date. It was read on {instant(readAt)}.
    </p>
  );
}

/** The time of data that does not follow every change. */
export function ReadAt({ readAt }: Age): JSX.Element | null {
  return readAt ? <span class="muted">Read at {clock(readAt)}.</span> : null;
}

/** Shows data when it has arrived, the problem if its last attempt has failed, and a warning if the data is stale. */
export function Await<T>({
  loaded,
  children,
}: {
  loaded: Loaded<T>;
  children: (data: T) => ComponentChildren;
}): JSX.Element {
  const { data, problem, retry } = loaded;
  return (
    <>
      {problem && <Notice problem={problem} retry={retry} />}
      {data !== undefined && <Stale {...loaded} />}
      {data !== undefined
        ? children(data)
        : !problem && (
            <div class="empty loading" role="status">
              Loading…
            </div>
          )}
    </>
  );
}
