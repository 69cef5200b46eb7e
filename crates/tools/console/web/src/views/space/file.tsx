// The parts of the database file, and what frees each of them.
import type { JSX } from "preact";
import type { Streams } from "../../api";
import { percent, size } from "../../lib/format";
import { Prose, Stat } from "../../parts/basics";

const PARTS = [
  ["live", "Live", "Current values. Only their application should delete them."],
  ["history", "History", "Older versions of existing keys. Save a snapshot before `etcdctl compact`."],
  ["deleted", "Deleted keys", "Stored until `etcdctl compact`. After that, only a backup has them."],
  ["free", "Free pages", "Reused by new writes. `etcdctl defrag` returns them to the disk."],
  [
    "overhead",
    "Overhead",
    "Partly filled pages, headers, leases and users. `etcdctl defrag` frees some of it.",
  ],
] as const;

export function FileParts({ file, obstacle }: Pick<Streams["space"], "file" | "obstacle">): JSX.Element {
  return (
    <>
      {file && (
        <div class="file tools">
          <p>
            <strong>The whole database has {size(file.size)}.</strong>
          </p>
          <dl>
            {PARTS.map(([part, title, advice]) => {
              const bytes = file[part];
              return (
                <Stat
                  key={part}
                  label={bytes ? `${title}, ${percent(bytes / file.size)}` : title}
                  value={bytes === undefined ? "Unknown" : size(bytes)}
                >
                  <Prose text={advice} />
                </Stat>
              );
            })}
          </dl>
        </div>
      )}
      {obstacle && (
        <div class="notice warning">
          <p>
            <strong>Deleted keys are unknown, and the history is an estimate.</strong> {obstacle.problem}{" "}
            <Prose text={obstacle.advice} />
          </p>
        </div>
      )}
    </>
  );
}
