// The moment at which the tree is shown. The address has it as `at` and `timeline`.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { Moment, Problem } from "../../api";
import { instant } from "../../lib/format";
import { useCall } from "../../lib/hooks";
import { integer, link, type Params, type ViewProps } from "../../lib/route";
import { Notice } from "../../parts/notice";

const NO_REVISION: Problem = {
  problem: "This is not a revision.",
  advice: "Type a whole number. Times need a continuous backup (`--backup-url`).",
};

export function momentOf({ at, timeline }: Params): Moment {
  return { revision: integer(at), timeline: at ? integer(timeline) : 0 };
}

/** Returns the parameters that keep the tree as it is. */
export function sameTree({ prefix, at, timeline, time }: Params): Params {
  return { prefix, at, timeline: at && timeline, time };
}

function travel(
  { prefix, find, key, folder, namespace }: Params,
  moment?: Moment & { time?: string },
): string {
  return link("keys", {
    prefix,
    find,
    key,
    folder,
    namespace,
    at: moment?.revision,
    timeline: moment?.timeline,
    time: moment?.time,
  });
}

export function MomentBar({ params, session }: ViewProps): JSX.Element {
  const [text, setText] = useState(params.at ?? "");
  const [time, setTime] = useState("");
  const { data, problem, retry } = useCall("moment", time && session.hasBackup ? { time } : null);
  useEffect(() => {
    if (!data) return;
    setTime("");
    location.assign(travel(params, data));
  }, [data, params]);
  const submit = (event: Event): void => {
    event.preventDefault();
    const isRevision = /^\d*$/.test(text.trim());
    setTime(isRevision ? "" : text);
    if (isRevision) location.assign(travel(params, { revision: integer(text), timeline: 0 }));
  };
  return (
    <>
      <form class={params.at ? "bar moment warning" : "bar moment"} onSubmit={submit}>
        <input
          aria-label="Earlier moment"
          placeholder={session.hasBackup ? "Earlier revision, or 15m ago" : "Earlier revision"}
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
        <button>{time && session.hasBackup && !problem ? "Replaying…" : "Show"}</button>
        {params.at && (
          <a class="button" href={travel(params)}>
            Now
          </a>
        )}
      </form>
      {params.time && (
        <p class="foot">
          The last recorded state up to that time is of {instant(Date.parse(params.time) / 1000)}.
        </p>
      )}
      {time && !session.hasBackup && <Notice problem={NO_REVISION} />}
      {problem && <Notice problem={problem} retry={retry} />}
    </>
  );
}
