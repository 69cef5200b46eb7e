// Hooks that load data. None of them returns the response to an earlier, different request.
import type { RefObject } from "preact";
import { useCallback, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Calls, Problem, StreamRequest, Streams } from "../api";
import { call, stream } from "./client";

/** Data counts as stale when its successor is this late. */
const LATE_MS = 5000;
/** A live stream sends a message at least this often. */
const LIVE_PERIOD_MS = 2000;
const FOLLOW_DELAY_MIN_MS = 1000;
const FOLLOW_DELAY_MAX_MS = 60_000;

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

/**
 * Runs `load` whenever it or `epoch` changes, and aborts the previous run. `periodMs` is the time between its updates,
 * if it repeats them.
 */
function useLoader<T>(
  load: (signal: AbortSignal, update: Update<T>) => Promise<void>,
  epoch = 0,
  periodMs = 0,
): Loaded<T> {
  const [state, setState] = useState<Omit<Loaded<T>, "retry"> & { load?: unknown }>({});
  const [attempt, setAttempt] = useState(0);
  useEffect(() => {
    const abort = new AbortController();
    const markStale = (): void => setState((old) => ({ ...(old.load === load && old), load, isStale: true }));
    let timer = setTimeout(markStale, LATE_MS);
    void load(abort.signal, (change, problem) => {
      if (abort.signal.aborted) return;
      clearTimeout(timer);
      if (periodMs) timer = setTimeout(markStale, periodMs + LATE_MS);
      setState((old) => {
        const data = change(old.load === load ? old.data : undefined);
        if (!problem) return { load, data, readAt: Date.now() / 1000 };
        return { load, data, problem, readAt: old.readAt, isStale: true };
      });
    }).then(() => clearTimeout(timer));
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [load, epoch, periodMs, attempt]);
  const retry = (): void => {
    setState({});
    setAttempt(attempt + 1);
  };
  return state.load === load ? { ...state, retry } : { retry };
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
  { intervalMs = 0, epoch = 0 }: { intervalMs?: number; epoch?: number } = {},
): Loaded<Calls[N][1]> {
  const body = request && JSON.stringify(request);
  const load = useCallback(
    async (signal: AbortSignal, update: Update<Calls[N][1]>) => {
      while (body && !signal.aborted) {
        const { data, problem } = await call(name, JSON.parse(body) as Calls[N][0], signal);
        update((old) => (problem ? old : data), problem);
        if (!intervalMs) return;
        // Hidden pages get no animation frames.
        await new Promise((resolve) => setTimeout(() => requestAnimationFrame(resolve), intervalMs));
      }
    },
    [name, body, intervalMs],
  );
  return useLoader(load, epoch, intervalMs);
}

/** Makes data stale while the poll that notices its changes fails or is late. */
export function followedBy<T>(loaded: Loaded<T>, poll: Loaded<unknown>): Loaded<T> {
  return { ...loaded, problem: loaded.problem ?? poll.problem, isStale: loaded.isStale || poll.isStale };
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
    async (signal: AbortSignal, update: Update<Page[]>) => {
      const pages: Page[] = [];
      for (let request; pages.length < wanted.current.count && (request = requestAfter(pages));) {
        const result = await call(name, request, signal);
        if (result.problem) return update((old) => old, result.problem);
        pages.push(result.data);
      }
      if (pages.length) update(() => pages);
    },
    [name, requestAfter],
  );
  const loaded = useLoader(load, epoch);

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

/** The streams that pause in a hidden tab, each with what its request needs to go on after its last message. */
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
  const load = useCallback(
    async (signal: AbortSignal, update: Update<Streams[N]>) => {
      if (!body) return;
      running.current = new AbortController();
      setStopped(false);
      const either = AbortSignal.any([signal, running.current.signal]);
      const resume = RESUMES[name];
      let last: Streams[N] | undefined;
      for (;;) {
        const pause = new AbortController();
        let needsLogin: boolean | undefined;
        if (resume) {
          await whenHidden(false, either);
          void whenHidden(true, either).then(() => pause.abort());
        }
        const request = { ...(JSON.parse(body) as object), ...resume?.(last) };
        await stream(name, request, AbortSignal.any([either, pause.signal]), ({ data, problem }) => {
          last = data ?? last;
          needsLogin = problem?.needsLogin;
          update((old) => (old && data && merge ? merge(old, data) : (data ?? old)), problem);
        });
        if (resume && needsLogin) {
          await new Promise((resolve) => addEventListener("login", resolve, { once: true, signal: either }));
        } else if (!pause.signal.aborted) return;
      }
    },
    [name, body, merge],
  );
  const stop = (): void => {
    running.current?.abort();
    setStopped(true);
  };
  const isLive = name in RESUMES;
  const loaded = useLoader(load, 0, isLive ? LIVE_PERIOD_MS : 0);
  // Other streams report their progress, which a failure does not outdate.
  return { ...loaded, isStale: isLive && loaded.isStale, stop, isStopped };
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
