// Selects from a tree of usage what the picture and the table show.
import type { Measure, Usage } from "../../api";
import { count, relative } from "../../lib/format";

const SHARES_MAX = 40;
/** A folder with more of its parent is replaced by its content, which says more. */
const DOMINANT = 0.9;
/** If no part has this much of its folder, the name of the folder says more than those of the parts. */
const PROMINENT = 0.1;

export interface Share {
  /** Missing for the sum of all that is too small to be shown. */
  usage?: Usage;
  value: number;
  /** The key relative to the folder, or a description of the rest. */
  name: string;
}

function parts(node: Usage, measure: Measure): Usage[] {
  return node.children.flatMap((child) => {
    const isDominant = child[measure] > node[measure] * DOMINANT;
    const inner = isDominant ? parts(child, measure) : [];
    const coversMost = sum(largest(child, inner, measure)) > child[measure] / 2;
    const saysMore = inner.some((part) => part[measure] >= child[measure] * PROMINENT);
    return coversMost && saysMore ? inner : [child];
  });
}

function largest(parent: Usage, nodes: Usage[], measure: Measure): Share[] {
  return nodes
    .map((usage) => ({ usage, value: usage[measure], name: relative(usage.key, parent.key) }))
    .sort((a, b) => b.value - a.value)
    .slice(0, SHARES_MAX);
}

const sum = (shares: Share[]): number => shares.reduce((sum, { value }) => sum + value, 0);

/** Returns the largest parts of a folder, followed by the rest. */
export function shares(node: Usage, measure: Measure): Share[] {
  const shown = largest(node, parts(node, measure), measure);
  const keys = shown.reduce((left, { usage }) => left - (usage?.keys ?? 0), node.keys);
  const name = keys ? count(keys, "more key") : "more keys";
  return [...shown, { name, value: node[measure] - sum(shown) }].filter(({ value }) => value > 0);
}

/** Returns the folder `prefix`, if the tree has its content. */
export function find(node: Usage, prefix: string): Usage | undefined {
  if (node.key === prefix) return node.children.length ? node : undefined;
  const child = node.children.find(({ key, isFolder }) => isFolder && prefix.startsWith(key));
  return child && find(child, prefix);
}
