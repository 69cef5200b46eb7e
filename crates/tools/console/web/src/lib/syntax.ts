// Recognizes, checks and formats JSON and YAML.
import { jsonLanguage } from "@codemirror/lang-json";
import { CST, type Document, isScalar, parseAllDocuments, type ScalarTag, type Tags, visit } from "yaml";

export const SYNTAXES = { text: "Text", json: "JSON", yaml: "YAML" };
export type Syntax = keyof typeof SYNTAXES;

export interface Mistake {
  offset: number;
  message: string;
}

/** The search for duplicate keys in YAML takes quadratic time. */
const UNIQUE_KEYS_LENGTH_MAX = 100_000;
/** Indentation makes a deeply nested value many times as long. */
const JSON_DEPTH_MAX = 100;
const JSON_START = /^\s*(\{\s*["}]|\[\s*([[\]{"]|(-?\d[\d.e+-]*|true|false|null)\s*[,\]]))/i;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g;
const YAML_START = /^(%YAML |---(\s|$)|- |[\w"'][\w"'./-]*:(\s|$))/;

/** Guesses the syntax from the end of the key, or else from the start of the value. */
export function guessSyntax(key: string, text: string): Syntax {
  if (/\.json$/i.test(key)) return "json";
  if (/\.ya?ml$/i.test(key)) return "yaml";
  if (JSON_START.test(text)) return "json";
  const firstLine = /^[ \t]*([^\s#].*)/m.exec(text)?.[1] ?? "";
  return YAML_START.test(firstLine) ? "yaml" : "text";
}

/** Returns the first mistake in a text. */
export function findMistake(text: string, syntax: Syntax): Mistake | undefined {
  if (syntax === "json") return findJsonMistake(text);
  if (syntax === "text") return undefined;
  const [error] = parseYaml(text).flatMap((document) => document.errors);
  return error && { offset: Math.min(error.pos[0], text.length), message: error.message };
}

function findJsonMistake(text: string): Mistake | undefined {
  try {
    JSON.parse(text);
    return undefined;
  } catch (error) {
    // Browsers do not report the position of every mistake, so it comes from the parser of the editor.
    const cursor = jsonLanguage.parser.parse(text).cursor();
    while (!cursor.type.isError && cursor.next());
    const message = (error as Error).message.replace(
      /( in JSON)? at (position|line) \d.*|, (\.\.\.)?".*/s,
      "",
    );
    return { offset: cursor.type.isError ? cursor.from : text.length, message };
  }
}

/** Changes only the white space of a text without mistakes. Returns null if that is not possible. */
export function format(text: string, syntax: Syntax): string | null {
  return syntax === "json" ? formatJson(text) : formatYaml(text);
}

/** Works on tokens, because parsing would reorder fields, drop duplicates and round long numbers. */
function formatJson(text: string): string | null {
  let formatted = "";
  let previous = "";
  let depth = 0;
  for (const [token] of text.matchAll(JSON_TOKEN)) {
    const hasOpened = previous === "{" || previous === "[";
    const closes = token === "}" || token === "]";
    depth += Number(hasOpened) - Number(closes);
    if (depth > JSON_DEPTH_MAX) return null;
    if (hasOpened !== closes || previous === ",") formatted += `\n${"  ".repeat(depth)}`;
    formatted += token === ":" ? ": " : token;
    previous = token;
  }
  return text.endsWith("\n") ? `${formatted}\n` : formatted;
}

function formatYaml(text: string): string | null {
  const documents = parseYaml(text);
  let formatted;
  try {
    formatted = documents.map((document) => document.toString({ flowCollectionPadding: false })).join("");
  } catch {
    // An alias has no anchor.
    return null;
  }

  // A final line break stays absent, unless a block scalar needs it.
  const candidates = text.endsWith("\n") ? [formatted] : [formatted.replace(/\n$/, ""), formatted];
  // The library rewrites some rare constructs, and moves some comments.
  const isEquivalent = (candidate: string): boolean =>
    candidate.replace(/\s/g, "") === text.replace(/\s/g, "") &&
    outline(parseYaml(candidate)) === outline(documents);
  return candidates.find(isEquivalent) ?? null;
}

/** Reads every scalar as a string, so that no number is converted. */
function parseYaml(text: string): Document.Parsed[] {
  return parseAllDocuments(text, {
    schema: "failsafe",
    customTags: keepSpelling,
    keepSourceTokens: true,
    prettyErrors: false,
    uniqueKeys: text.length <= UNIQUE_KEYS_LENGTH_MAX,
  });
}

/** Makes the library write a scalar as it was read, with the same quotes, escapes and line breaks. */
function keepSpelling(tags: Tags): Tags {
  return tags.map((tag) => {
    if (typeof tag === "string" || tag.collection) return tag;
    const stringify: ScalarTag["stringify"] = (scalar, context, ...rest) => {
      const token = scalar.srcToken;
      if (scalar.type === "PLAIN" && scalar.value === "") return "";
      if (CST.isScalar(token) && token.type !== "block-scalar") {
        return token.source.replace(/\n[ \t]*(?=\S)/g, `\n${context.indent}`);
      }
      return tag.stringify?.(scalar, context, ...rest) ?? "";
    };
    return { ...tag, stringify };
  });
}

/** Returns a text that is equal for documents with the same structure and scalars. */
function outline(documents: Document.Parsed[]): string {
  const nodes: unknown[] = [];
  for (const document of documents) {
    nodes.push(document.errors.length);
    visit(document, (_, node, path) => void nodes.push([path.length, isScalar(node) ? node.value : null]));
  }
  return JSON.stringify(nodes);
}
