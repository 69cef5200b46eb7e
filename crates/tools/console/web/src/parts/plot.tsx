// A plot over time, with the latest values or those under the pointer as its legend.
import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { clock } from "../lib/format";
import { useWidth } from "../lib/hooks";
import { Card } from "./basics";

/** These colours and the grey of the axes are legible on a light and on a dark background. */
const COLOURS = ["#14a098", "#e08a1e", "#7a7ee8", "#df5b8b", "#5aa13a", "#3d9be0", "#b36fd1", "#b99b2a"];
const AXIS: uPlot.Axis = { stroke: "#7d858c", font: "11px system-ui, sans-serif", ticks: { show: false } };
const HEIGHT = 150;
const SPAN_MIN_S = 60;

export const colour = (index: number): string | undefined => COLOURS[index % COLOURS.length];

export interface Series {
  name: string;
  values: (number | null)[];
}

interface Props {
  title: string;
  hint: string;
  times: number[];
  series: Series[];
  format: (value: number) => string;
}

export function Plot({ title, hint, times, series, format }: Props): JSX.Element {
  const [ref, width] = useWidth();
  const plot = useRef<uPlot>(null);
  const [cursor, setCursor] = useState<number | null>(null);
  const { length } = series;
  useEffect(() => {
    if (!ref.current || !width) return;
    const options: uPlot.Options = {
      width,
      height: HEIGHT,
      legend: { show: false },
      cursor: { y: false, drag: { x: false } },
      scales: {
        x: { range: (_, min, max) => [Math.min(min, max - SPAN_MIN_S), max] },
        y: { range: (_, __, max) => [0, max * 1.1 || 1] },
      },
      axes: [
        { ...AXIS, size: 26, space: 90, grid: { show: false }, values: (_, ticks) => ticks.map(clock) },
        { ...AXIS, size: 62, grid: { stroke: "#8882", width: 1 }, values: (_, ticks) => ticks.map(format) },
      ],
      series: [
        {},
        ...Array.from({ length }, (_, at) => ({
          stroke: colour(at),
          width: 1.5,
          points: { show: true, size: 2.5, fill: colour(at) },
        })),
      ],
      hooks: { setCursor: [({ cursor }) => setCursor(cursor.idx ?? null)] },
    };
    const created = (plot.current = new uPlot(
      options,
      [[], ...Array.from({ length }, () => [])],
      ref.current,
    ));
    return () => created.destroy();
  }, [ref, width, length, format]);
  useEffect(
    () => plot.current?.setData([times, ...series.map(({ values }) => values)]),
    [times, series, width],
  );
  const isEmpty = series.every(({ values }) => values.every((value) => value === null));
  return (
    <Card title={title} tools={<span class="muted">{hint}</span>}>
      <div class="plot">
        <div ref={ref} class={isEmpty ? "invisible" : ""} role="img" aria-label={`${title} over time`} />
        {isEmpty && (
          <p class="muted">
            {times.length ? "None reported since the console began to look." : "Measuring…"}
          </p>
        )}
      </div>
      <ul class="legend">
        {series.map(({ name, values }, at) => {
          const value = values.at(cursor ?? -1) ?? null;
          return (
            <li key={at}>
              <i style={{ background: colour(at) }} /> <bdi>{name}</bdi>{" "}
              <b>{value === null ? "–" : format(value)}</b>
            </li>
          );
        })}
      </ul>
    </Card>
  );
}
