// Sends calls to the server. Failures are results, so that every view shows them in place.
import type { Calls, Problem, Streams } from "../api";
import { load, save } from "./storage";

export type Result<T> = { data: T; problem?: undefined } | { data?: undefined; problem: Problem };

const STOPPED: Problem = {
  problem: "The console does not respond.",
  advice: "Start `etcdctl console` again, and open the address that it prints.",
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

function post(name: string, request: object, signal?: AbortSignal): Promise<Response> {
  const token = load("token");
  const headers = {
    ...(token && { authorization: `Bearer ${token}` }),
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

export async function call<N extends keyof Calls>(
  name: N,
  request: Calls[N][0],
  signal?: AbortSignal,
): Promise<Result<Calls[N][1]>> {
  try {
    return parse(await (await post(name, request, signal)).text());
  } catch {
    return { problem: STOPPED };
  }
}

export async function stream<N extends keyof Streams>(
  name: N,
  request: object,
  signal: AbortSignal,
  receive: (result: Result<Streams[N]>) => void,
): Promise<void> {
  try {
    const { body } = await post(name, request, signal);
    const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part; (part = (await reader?.read())?.value) !== undefined;) {
      signal.throwIfAborted();
      const lines = (rest + part).split("\n");
      rest = lines.pop() ?? "";
      lines.forEach((line) => receive(parse(line)));
    }
    if (rest) receive(parse(rest));
  } catch {
    if (!signal.aborted) receive({ problem: STOPPED });
  }
}
