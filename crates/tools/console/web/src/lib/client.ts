// Sends calls to the server. Failures are results, so that every view shows them in place.
import type { Calls, Problem, Streams } from "../api";
import { toBase64 } from "./content";
import { load, save } from "./storage";

export type Result<T> = { data: T; problem?: undefined } | { data?: undefined; problem: Problem };

const STOPPED: Problem = {
  problem: "The console does not respond.",
  advice:
    "Try again. If you have started it yourself, start `etcdctl console` again, and open the address that it prints.",
  isOutage: true,
};

const CUT: Problem = {
  problem: "The connection to the console has ended early.",
  advice: "Try again. Keys that were written stay written.",
  isOutage: true,
};

/** Moves the token from the address to the storage, so that links can be bookmarked and shared without it. */
export function takeToken(): void {
  const token = new URLSearchParams(location.search).get("token");
  if (token) save("token", token);
  history.replaceState(null, "", `/${location.hash}`);
}

let lastInput = Date.now();
for (const type of ["pointerdown", "keydown", "wheel"]) {
  addEventListener(type, () => (lastInput = Date.now()), { capture: true, passive: true });
}

let loginHandler: ((reason: Problem) => void) | undefined;

/** Sets what happens when a shared console refuses a call for lack of a session. */
export function onLoginNeeded(handler: (reason: Problem) => void): void {
  loginHandler = handler;
}

let pageUser: string | undefined;

/** Makes a shared console refuse the calls of this page once the cookie belongs to another user. */
export function bindToUser(user: string): void {
  pageUser ??= toBase64(new TextEncoder().encode(user));
}

function post(name: string, request: object, signal?: AbortSignal): Promise<Response> {
  const token = load("token");
  const headers = {
    ...(token && { authorization: `Bearer ${token}` }),
    ...(pageUser && name !== "session" && { "balsa-user": pageUser }),
    "content-type": "application/json",
    // Calls that the page repeats by itself must not keep a session open.
    "balsa-idle-seconds": String(Math.floor((Date.now() - lastInput) / 1000)),
  };
  return fetch(`/api/${name}`, { method: "POST", headers, body: JSON.stringify(request), signal });
}

function parse<T>(text: string): Result<T> {
  const message: unknown = JSON.parse(text);
  if (!(message instanceof Object && "problem" in message)) return { data: message as T };
  const problem = message as Problem;
  if (problem.needsLogin) loginHandler?.(problem);
  return { problem };
}

/** Explains a response that is not the console's, which sends only JSON. */
function ofProxy({ ok, status, headers }: Response): Problem | undefined {
  if (ok || headers.get("content-type")?.includes("json")) return undefined;
  return {
    problem: `A proxy in front of the console has answered with the status ${status}.`,
    advice:
      status === 413
        ? "Raise its limit for requests to 16 MB."
        : "Check that the console runs, and try again.",
    isOutage: status >= 500,
  };
}

export async function call<N extends keyof Calls>(
  name: N,
  request: Calls[N][0],
  signal?: AbortSignal,
): Promise<Result<Calls[N][1]>> {
  try {
    const response = await post(name, request, signal);
    const problem = ofProxy(response);
    return problem ? { problem } : parse(await response.text());
  } catch {
    return { problem: STOPPED };
  }
}

/** Recognizes the last message of each stream. A proxy can make a broken connection look like an orderly end. */
const IS_LAST: { [N in keyof Streams]: (message: Streams[N]) => boolean } = {
  changes: () => false,
  activity: () => false,
  apply: ({ lines }) => lines !== undefined,
  export: ({ isDone }) => isDone,
  space: ({ isDone }) => isDone,
  search: ({ end }) => end !== null,
};

export async function stream<N extends keyof Streams>(
  name: N,
  request: object,
  signal: AbortSignal,
  receive: (result: Result<Streams[N]>) => void,
): Promise<void> {
  let isComplete = false;
  const receiveLine = (line: string): void => {
    const result = parse<Streams[N]>(line);
    isComplete = result.problem !== undefined || IS_LAST[name](result.data);
    receive(result);
  };
  try {
    const response = await post(name, request, signal);
    const problem = ofProxy(response);
    if (problem) return receive({ problem });
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part; (part = (await reader?.read())?.value) !== undefined;) {
      signal.throwIfAborted();
      const lines = (rest + part).split("\n");
      rest = lines.pop() ?? "";
      lines.forEach(receiveLine);
    }
    if (rest) receiveLine(rest);
    if (!isComplete && !signal.aborted) receive({ problem: CUT });
  } catch {
    if (!signal.aborted) receive({ problem: STOPPED });
  }
}
