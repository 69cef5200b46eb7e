// Measures a prefix, unless a recent measurement covers it.
import { useRef } from "preact/hooks";
import type { Streams } from "../../api";
import { type Loaded, useStream } from "../../lib/hooks";
import { find } from "./shares";

type Measurement = Streams["space"] & { time?: number };

const AGE_MAX_S = 300;
const KEPT_MAX = 20;
/** Finished measurements, newest first. They outlast the view, because each one reads all values. */
let kept: Measurement[] = [];

export function forgetMeasurements(): void {
  kept = [];
}

export function useMeasurement(prefix: string): Loaded<Measurement> {
  const known = useRef(kept.filter(({ time = 0 }) => Date.now() / 1000 - time < AGE_MAX_S));
  const [found] = known.current.flatMap((all) => {
    const tree = all.tree && find(all.tree, prefix);
    return tree ? [{ ...all, tree }] : [];
  });
  const loaded = useStream("space", found ? null : { prefix });
  const { data } = loaded;
  if (data?.isDone && kept[0]?.tree !== data.tree)
    kept = [{ ...data, time: Date.now() / 1000 }, ...kept].slice(0, KEPT_MAX);
  const retry = (): void => {
    known.current = kept = [];
    loaded.retry();
  };
  return { ...loaded, data: found ?? (data?.isDone ? kept[0] : data), retry };
}
