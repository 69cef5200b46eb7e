// Problems, shown in the place of what is missing.
import type { ComponentChildren, JSX } from "preact";
import type { Problem } from "../api";
import type { Loaded } from "../lib/hooks";
import { Prose } from "./basics";

export function Notice({ problem, retry }: { problem: Problem; retry?: () => void }): JSX.Element {
  return (
    <div class="notice critical" role="alert">
      <p>
        <strong>{problem.problem}</strong> <Prose text={problem.advice} />
      </p>
      {retry && <button onClick={retry}>Try again</button>}
    </div>
  );
}

/** Shows data when it has arrived, and the problem if its last attempt has failed. */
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
