// Two levels of folders as rectangles whose areas show their shares. The table below it serves the keyboard.
import { hierarchy, treemap } from "d3-hierarchy";
import type { JSX } from "preact";
import type { Measure, Usage } from "../../api";
import { segments } from "../../lib/format";
import { useWidth } from "../../lib/hooks";
import { colour } from "../../parts/plot";
import { type Share, shares } from "./shares";

const HEIGHT = 400;
const CHARACTER_WIDTH = 7.5;
const TITLE_HEIGHT = 26;

export interface Picture {
  node: Usage;
  measure: Measure;
  format: (value: number) => string;
  href: (usage: Usage) => string;
}

export function Treemap(picture: Picture): JSX.Element {
  const [ref, width] = useWidth();
  return (
    <div
      ref={ref}
      class="treemap"
      style={{ height: `${HEIGHT}px` }}
      role="img"
      aria-label="The shares of the table below"
    >
      <Tiles {...picture} width={width} height={HEIGHT} isTop />
    </div>
  );
}

function Tiles({
  width,
  height,
  isTop,
  ...picture
}: Picture & { width: number; height: number; isTop?: boolean }): JSX.Element {
  const { node, measure, format, href } = picture;
  const root = hierarchy<Share & { children?: Share[] }>({
    name: "",
    value: 0,
    children: shares(node, measure),
  }).sum(({ value }) => value);
  const { children = [] } = treemap<Share>()
    .size([width, height])
    .paddingInner(isTop ? 3 : 2)
    .round(true)(root);
  const tiles = children.map(({ x0, x1, y0, y1, data: { usage, value, name } }, at) => {
    const [width, height] = [x1 - x0, y1 - y0];
    const label = `${name} ${format(value)}`.length * CHARACTER_WIDTH < width ? name : segments(name).at(-1);
    const open = (event: MouseEvent): void => {
      if (!usage) return;
      event.stopPropagation();
      location.assign(href(usage));
    };
    const style = {
      left: `${x0}px`,
      top: `${y0}px`,
      width: `${width}px`,
      height: `${height}px`,
      "--tile": isTop && usage ? colour(at) : undefined,
    };
    return (
      <div
        key={usage?.key ?? ""}
        class={usage ? "tile" : "tile rest"}
        style={style}
        title={`${usage?.key ?? name}: ${format(value)}`}
        onClick={open}
      >
        {width > 50 && height >= TITLE_HEIGHT && (
          <p>
            <b>{label}</b> {format(value)}
          </p>
        )}
        {isTop && !!usage?.children.length && width > 90 && height > 70 && (
          <div class="inner">
            <Tiles {...picture} node={usage} width={width - 8} height={height - TITLE_HEIGHT - 4} />
          </div>
        )}
      </div>
    );
  });
  return <>{tiles}</>;
}
