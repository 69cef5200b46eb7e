// The keys that contain a text, or whose values do, as the search finds them.
import type { JSX } from "preact";
import type { Streams } from "../../api";
import { count } from "../../lib/format";
import { useStream } from "../../lib/hooks";
import { link, type Params } from "../../lib/route";
import { Await, ReadAt } from "../../parts/notice";
import { momentOf, sameTree } from "./moment";

type Found = Streams["search"];

const merge = (old: Found, next: Found): Found => ({ ...next, keys: [...old.keys, ...next.keys] });

export function Matches({ params }: { params: Params }): JSX.Element {
  const { prefix = "", find, tab } = params;
  const inValues = find === "values";
  const loaded = useStream("search", { text: prefix, inValues, ...momentOf(params) }, merge);
  return (
    <Await loaded={loaded}>
      {({ keys, read, total, isRestricted, end }) => (
        <>
          <nav class="tree matches" aria-label="Matches">
            {keys.map((key) => (
              <a
                key={key}
                class="data"
                href={link("keys", { ...sameTree(params), find, key, tab })}
                aria-current={key === params.key}
              >
                {key}
              </a>
            ))}
          </nav>
          <p class="foot" role="status">
            Found in {end === "more" && "more than "}
            {count(keys.length, "key")}.{end === "more" && " Type more to narrow the search."}
            {inValues && " Values of Secrets are left out."}
            {isRestricted && " Only keys that this user may read are searched."}
            {!end && loaded.isStopped && ` Stopped after ${count(read, "key")}.`}{" "}
            {end && <ReadAt {...loaded} />}
          </p>
          {!end && !loaded.isStopped && !loaded.problem && (
            <div class="bar">
              <progress aria-label="Searched keys" value={read} max={total} />
              <button onClick={loaded.stop}>Stop</button>
            </div>
          )}
        </>
      )}
    </Await>
  );
}
