/** Requests to the JSON API. Paths are relative to /api/v1, and every request has a deadline. */

import { useCallback, useEffect, useState } from "preact/hooks";
import { type Query, withQuery } from "./router";

/** A little longer than the node's own deadline. */
const TIMEOUT_MS = 35_000;
/** Dispatched on the window when the node no longer accepts the session. */
export const SESSION_ENDED = "ottla:session-ended";

export class ApiError extends Error {
  /** `status` is 0 if the node did not respond. */
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export interface RequestOptions {
  query?: Query;
  body?: unknown;
  /** An aborted request rejects with the signal's reason. */
  signal?: AbortSignal;
  /** Whether this is a poll, which does not keep the session alive. */
  background?: boolean;
}

/** The URL of a route, for downloads. */
export function apiUrl(path: string, query?: Query): string {
  return withQuery(`/api/v1${path}`, query);
}

export async function request<T>(
  method: "GET" | "POST" | "PUT" | "DELETE",
  path: string,
  { query, body, signal, background }: RequestOptions = {},
): Promise<T> {
  const headers: Record<string, string> = {};
  if (body !== undefined) headers["Content-Type"] = "application/json";
  if (background) headers["X-Ottla-Background"] = "1";
  const deadline = AbortSignal.timeout(TIMEOUT_MS);
  let response: Response;
  let text: string;
  try {
    response = await fetch(apiUrl(path, query), {
      method,
      headers,
      body: body === undefined ? undefined : JSON.stringify(body),
      signal: signal ? AbortSignal.any([signal, deadline]) : deadline,
    });
    text = await response.text();
  } catch {
    signal?.throwIfAborted();
    const next =
      method === "GET"
        ? "Try again, or open another node."
        : "The change may have been applied; check before you try again.";
    throw new ApiError(0, `This node did not respond. ${next}`);
  }
  if (response.ok) return (text ? JSON.parse(text) : undefined) as T;
  throw rejection(response.status, text, path !== "/session");
}

/** The error of a failed response. With `needsSession`, status 401 ends the session. */
export function rejection(status: number, body: string, needsSession = true): ApiError {
  if (status === 401 && needsSession) dispatchEvent(new Event(SESSION_ENDED));
  return new ApiError(status, errorText(body) ?? `The node returned status ${status}.`);
}

function errorText(body: string): string | undefined {
  try {
    return (JSON.parse(body) as { error?: string }).error;
  } catch {
    return undefined;
  }
}

export function asApiError(error: unknown): ApiError {
  if (error instanceof ApiError) return error;
  return new ApiError(0, error instanceof Error ? error.message : String(error));
}

export interface Resource<T> {
  /** The latest response. It stays while a reload or another query is in flight, or a poll fails. */
  data: T | undefined;
  error: ApiError | undefined;
  loading: boolean;
  reload: () => void;
}

interface Outcome<T> {
  path: string | null;
  url: string | null;
  data?: T;
  error?: ApiError;
}

/** Reads a route, and again every `pollMs` while the tab is visible. A null path reads nothing. */
export function useApi<T>(
  path: string | null,
  { query, pollMs }: { query?: Query; pollMs?: number } = {},
): Resource<T> {
  const url = path === null ? null : withQuery(path, query);
  const [outcome, setOutcome] = useState<Outcome<T>>({ path: null, url: null });
  const [generation, setGeneration] = useState(0);
  useEffect(() => {
    if (url === null) return;
    const abort = new AbortController();
    let timer: number | undefined;
    const load = async (background: boolean): Promise<void> => {
      try {
        if (!background || !document.hidden) {
          const data = await request<T>("GET", url, { signal: abort.signal, background });
          if (!abort.signal.aborted) setOutcome({ path, url, data });
        }
      } catch (cause) {
        if (abort.signal.aborted) return;
        const error = asApiError(cause);
        const isTemporary = error.status === 0 || error.status === 429 || error.status >= 500;
        setOutcome((last) => ({
          path,
          url,
          error,
          data: isTemporary && last.url === url ? last.data : undefined,
        }));
      }
      if (pollMs && !abort.signal.aborted) timer = window.setTimeout(() => void load(true), pollMs);
    };
    void load(false);
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [url, pollMs, generation]);
  const reload = useCallback(() => setGeneration((it) => it + 1), []);
  return {
    data: path !== null && outcome.path === path ? outcome.data : undefined,
    error: outcome.url === url ? outcome.error : undefined,
    loading: url !== null && outcome.url !== url,
    reload,
  };
}

export interface Action {
  busy: boolean;
  error: ApiError | undefined;
  /** Runs `work`, keeps its error, and returns whether it succeeded. */
  run: (work: () => Promise<unknown>) => Promise<boolean>;
}

/** The state of a change that the user starts. */
export function useAction(): Action {
  const [state, setState] = useState<{ busy: boolean; error?: ApiError }>({ busy: false });
  const run = async (work: () => Promise<unknown>): Promise<boolean> => {
    setState({ busy: true });
    try {
      await work();
      setState({ busy: false });
      return true;
    } catch (error) {
      setState({ busy: false, error: asApiError(error) });
      return false;
    }
  };
  return { busy: state.busy, error: state.error, run };
}
