// Hooks that load data. None of them returns the response to a different request, or to an earlier login.
import { createContext, type RefObject } from "preact";
import { useCallback, useContext, useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Calls, Problem, StreamRequest, Streams } from "../api";
import { call, stream } from "./client";

/** Data counts as stale when its successor is this late. */
const LATE_MS = 5000;
/** A live stream sends a message at least this often. */
const LIVE_PERIOD_MS = 2000;
const FOLLOW_DELAY_MIN_MS = 1000;
const FOLLOW_DELAY_MAX_MS = 60_000;
const OUTAGE_PAUSE_MIN_MS = 1000;
const OUTAGE_PAUSE_MAX_MS = 8000;

/** The number of times that the user of this page has logged in again. */
export const Logins = createContext(0);

/** These calls can time out in a healthy cluster, so only a click repeats them. */
const COSTLY_CALLS: (keyof Calls)[] = [
  "compare",
  "groups",
  "versions",
  "moment",
  "preview",
  "transfer",
  "upload",
];

export interface Loaded<T> {
  /** The last response. It stays if a later attempt fails. */
  data?: T;
  /** When `data` arrived, in seconds since 1970. */
  readAt?: number;
  /** Whether the last attempt to load `data` has failed or is late. */
  isStale?: boolean;
  problem?: Problem;
  retry: () => void;
}

type Update<T> = (change: (old?: T) => T | undefined, problem?: Problem) => void;

/** Data is loaded again when its epoch changes, and stays on the page meanwhile. */
type Epoch = number | string;

interface Timing {
  epoch?: Epoch;
  /** The time between the updates, if they repeat. */
  periodMs?: number;
  /** Whether the load writes, so that a new login must neither repeat it nor forget its outcome. */
  isWrite?: boolean;
}

/** Runs `load` whenever it, the epoch or the login changes, and aborts the previous run. */
function useLoader<T>(
  load: (signal: AbortSignal, update: Update<T>) => Promise<void>,
  { epoch = 0, periodMs = 0, isWrite = false }: Timing,
): Loaded<T> {
  const logins = useContext(Logins);
  const login = isWrite ? 0 : logins;
  const source = useMemo(() => ({ load, login }), [load, login]);
  const [state, setState] = useState<Omit<Loaded<T>, "retry"> & { source?: unknown }>({});
  const [attempt, setAttempt] = useState(0);
  useEffect(() => {
    const abort = new AbortController();
    const markStale = (): void =>
      setState((old) => ({ ...(old.source === source && old), source, isStale: true }));
    let timer = setTimeout(markStale, LATE_MS);
    const update: Update<T> = (change, problem) => {
      if (abort.signal.aborted) return;
      clearTimeout(timer);
      if (periodMs) timer = setTimeout(markStale, periodMs + LATE_MS);
      setState((old) => {
        const data = change(old.source === source ? old.data : undefined);
        if (!problem) return { source, data, readAt: Date.now() / 1000 };
        return { source, data, problem, readAt: old.readAt, isStale: true };
      });
    };
    void source.load(abort.signal, update).then(() => clearTimeout(timer));
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [source, epoch, periodMs, attempt]);
  const retry = (): void => {
    setState({});
    setAttempt(attempt + 1);
  };
  return state.source === source ? { ...state, retry } : { retry };
}

/** Waits for a time, and then until the page is visible: hidden pages get no animation frames. */
function sleep(ms: number): Promise<unknown> {
  return new Promise((resolve) => setTimeout(() => requestAnimationFrame(resolve), ms));
}

/** Repeats `attempt` while it returns an outage. The pauses grow, because overload looks like an outage too. */
async function outlastOutage(
  signal: AbortSignal,
  attempt: () => Promise<Problem | undefined>,
): Promise<void> {
  for (let pauseMs = OUTAGE_PAUSE_MIN_MS; !signal.aborted; pauseMs *= 2) {
    const problem = await attempt();
    if (!problem?.isOutage) return;
    await sleep(Math.min(pauseMs, OUTAGE_PAUSE_MAX_MS));
  }
}

/**
 * Returns an epoch, and a function that raises it after a delay. The delay doubles while the calls go on, so that a busy
 * cluster is not read all the time.
 */
export function useDelayedEpoch(): [number, () => void] {
  const [epoch, setEpoch] = useState(0);
  const pace = useRef({ delayMs: 0, raisedAt: 0, isWaiting: false }).current;
  const raise = useCallback(() => {
    if (pace.isWaiting) return;
    const isBusy = Date.now() - pace.raisedAt < 2 * pace.delayMs;
    pace.delayMs = isBusy ? Math.min(2 * pace.delayMs, FOLLOW_DELAY_MAX_MS) : FOLLOW_DELAY_MIN_MS;
    pace.isWaiting = true;
    setTimeout(() => {
      pace.isWaiting = false;
      pace.raisedAt = Date.now();
      setEpoch((old) => old + 1);
    }, pace.delayMs);
  }, [pace]);
  return [epoch, raise];
}

/** Sends a call, unless `request` is null. Repeats it every `intervalMs` while the page is visible, and when `epoch` changes. */
export function useCall<N extends keyof Calls>(
  name: N,
  request: Calls[N][0] | null,
  { intervalMs = 0, epoch = 0 }: { intervalMs?: number; epoch?: Epoch } = {},
): Loaded<Calls[N][1]> {
  const body = request && JSON.stringify(request);
  const load = useCallback(
    async (signal: AbortSignal, update: Update<Calls[N][1]>) => {
      if (!body) return;
      const attempt = async (): Promise<Problem | undefined> => {
        const { data, problem } = await call(name, JSON.parse(body) as Calls[N][0], signal);
        update((old) => (problem ? old : data), problem);
        return problem;
      };

      if (COSTLY_CALLS.includes(name)) return void (await attempt());
      if (!intervalMs) return outlastOutage(signal, attempt);
      while (!signal.aborted) {
        await attempt();
        await sleep(intervalMs);
      }
    },
    [name, body, intervalMs],
  );
  return useLoader(load, { epoch, periodMs: intervalMs });
}

/** Makes data stale while the poll that notices its changes fails or is late. */
export function followedBy<T>(loaded: Loaded<T>, poll: Loaded<unknown>): Loaded<T> {
  return { ...loaded, problem: loaded.problem ?? poll.problem, isStale: loaded.isStale || poll.isStale };
}

/** Calls `onRecovery` when a poll succeeds after it has failed or was late. */
export function useRecovery({ isStale, readAt }: Loaded<unknown>, onRecovery: () => void): void {
  const wasStale = useRef(false);
  useEffect(() => {
    if (isStale) wasStale.current = true;
    if (isStale || !readAt || !wasStale.current) return;
    wasStale.current = false;
    onRecovery();
  }, [isStale, readAt, onRecovery]);
}

/** Calls `forget` when the user has logged in again. */
export function useNewLogin(forget: () => void): void {
  const logins = useContext(Logins);
  const seen = useRef(logins);
  useLayoutEffect(() => {
    if (seen.current !== logins) forget();
    seen.current = logins;
  });
}

export interface Pages<N extends keyof Calls> extends Loaded<Calls[N][1][]> {
  isLoading: boolean;
  /** Appends the next page. */
  more: () => void;
}

/**
 * Loads a first page, and further pages on demand. A new `epoch` loads as many pages again. `next` returns what the
 * request needs to go on after a page, or null at the end.
 */
export function usePages<N extends keyof Calls>(
  name: N,
  request: Calls[N][0] | null,
  next: (page: Calls[N][1]) => Partial<Calls[N][0]> | null,
  epoch: number,
): Pages<N> {
  type Page = Calls[N][1];
  const body = request && JSON.stringify(request);
  const wanted = useRef({ body, count: 1 });
  if (wanted.current.body !== body) wanted.current = { body, count: 1 };
  const requestAfter = useCallback(
    (pages: Page[]): Calls[N][0] | null => {
      const last = pages.at(-1);
      const position = last === undefined ? {} : next(last);
      return body && position ? { ...(JSON.parse(body) as Calls[N][0]), ...position } : null;
    },
    [body, next],
  );
  const load = useCallback(
    (signal: AbortSignal, update: Update<Page[]>) =>
      outlastOutage(signal, async () => {
        const pages: Page[] = [];
        for (let request; pages.length < wanted.current.count && (request = requestAfter(pages));) {
          const result = await call(name, request, signal);
          if (result.problem) {
            update((old) => old, result.problem);
            // Further pages can be a costly search.
            return pages.length ? undefined : result.problem;
          }
          pages.push(result.data);
        }
        if (pages.length) update(() => pages);
        return undefined;
      }),
    [name, requestAfter],
  );
  const loaded = useLoader(load, { epoch });

  const [state, setState] = useState<{ pages: Page[]; problem?: Problem; isLoading?: boolean }>();
  const own = state?.pages[0] === loaded.data?.[0] ? state : undefined;
  const pages = own?.pages ?? loaded.data;
  const more = (): void => {
    const request = pages && requestAfter(pages);
    if (!request || own?.isLoading) return;
    wanted.current.count = pages.length + 1;
    setState({ pages, isLoading: true });
    void call(name, request).then((result) => {
      const longer = result.problem ? { pages, problem: result.problem } : { pages: [...pages, result.data] };
      setState((old) => (old?.pages === pages ? longer : old));
    });
  };
  const problem = loaded.problem ?? own?.problem;
  return { ...loaded, data: pages, problem, isLoading: own?.isLoading ?? false, more };
}

/** The streams that pause in a hidden tab and in an outage, each with what its request needs to go on after its last message. */
const RESUMES: { [N in keyof Streams]?: (last?: Streams[N]) => object } = {
  changes: (last) => ({ after: last?.revision, total: last?.total }),
  activity: () => ({}),
};

/** Resolves when the tab is hidden or visible, as asked. Never resolves after `signal`. */
function whenHidden(isHidden: boolean, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const check = (): void => {
      if (document.hidden !== isHidden) return;
      document.removeEventListener("visibilitychange", check);
      resolve();
    };
    document.addEventListener("visibilitychange", check, { signal });
    check();
  });
}

/** Returns the last message of a stream, or what `merge` makes of all messages. */
export function useStream<N extends keyof Streams>(
  name: N,
  request: StreamRequest<N> | null,
  merge?: (old: Streams[N], next: Streams[N]) => Streams[N],
): Loaded<Streams[N]> & { stop: () => void; isStopped: boolean } {
  const body = request && JSON.stringify(request);
  const running = useRef<AbortController>(null);
  const [isStopped, setStopped] = useState(false);
  const isWrite = name === "apply";
  const load = useCallback(
    async (signal: AbortSignal, update: Update<Streams[N]>) => {
      if (!body) return;
      running.current = new AbortController();
      setStopped(false);
      const either = AbortSignal.any([signal, running.current.signal]);
      const resume = RESUMES[name];
      let last: Streams[N] | undefined;
      await outlastOutage(either, async () => {
        for (;;) {
          const pause = new AbortController();
          if (resume) {
            await whenHidden(false, either);
            void whenHidden(true, either).then(() => pause.abort());
          }

          let failure: Problem | undefined;
          const request = { ...(JSON.parse(body) as object), ...resume?.(last) };
          await stream(name, request, AbortSignal.any([either, pause.signal]), ({ data, problem }) => {
            last = data ?? last;
            failure = problem;
            update((old) => (old && data && merge ? merge(old, data) : (data ?? old)), problem);
          });

          // A stream that cannot resume would deliver its first messages twice.
          const mayRepeat = resume !== undefined || (!isWrite && last === undefined);
          if (!pause.signal.aborted) return mayRepeat ? failure : undefined;
        }
      });
    },
    [name, body, merge, isWrite],
  );
  const stop = (): void => {
    running.current?.abort();
    setStopped(true);
  };
  const isLive = name in RESUMES;
  const loaded = useLoader(load, { periodMs: isLive ? LIVE_PERIOD_MS : 0, isWrite });
  // Other streams report their progress, which a failure does not outdate.
  return { ...loaded, isStale: isLive && loaded.isStale, stop, isStopped };
}

/** Returns the whole seconds since `time`, which is in seconds since 1970, and renders again each second. */
export function useSecondsSince(time = 0): number {
  const [now, setNow] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now() / 1000), 1000);
    return () => clearInterval(timer);
  }, []);
  return Math.max(0, Math.floor(now - time));
}

/** Lets the browser ask before it closes the page. */
export function useLeaveWarning(isNeeded: boolean): void {
  useLayoutEffect(() => {
    if (!isNeeded) return;
    const ask = (event: Event): void => event.preventDefault();
    addEventListener("beforeunload", ask);
    return () => removeEventListener("beforeunload", ask);
  }, [isNeeded]);
}

/** Returns a reference for an element, and the width of that element. */
export function useWidth(): [RefObject<HTMLDivElement | null>, number] {
  const ref = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(Math.floor(entry?.contentRect.width ?? 0)));
    if (ref.current) observer.observe(ref.current);
    return () => observer.disconnect();
  }, []);
  return [ref, width];
}
