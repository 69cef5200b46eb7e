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

function post(name: string, request: object, signal?: AbortSignal): Promise<Response> {
  const headers = { authorization: `Bearer ${load("token")}`, "content-type": "application/json" };
  return fetch(`/api/${name}`, { method: "POST", headers, body: JSON.stringify(request), signal });
}

function parse<T>(text: string): Result<T> {
  const message = JSON.parse(text) as object | null;
  return message && "problem" in message ? { problem: message as Problem } : { data: message as T };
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
