// Searches a channel. The list is never polled: reading bodies is audited, and rows must not move under a selection.
import { useEffect, useState } from "preact/hooks";
import { asError, type Call, send } from "../../api/client";
import { PAGE_ITEMS } from "../../api/routes";
import type { Browse, BrowsePage } from "../../api/types";

/** Also the max number of sequences in a job, so that any selection fits into one. */
const MAX_LISTED = 1000;
/** One call scans a limited number of messages. After this many calls without a match, the user decides. */
const MAX_CALLS = 10;

const NOTHING: BrowsePage = { items: [], scanned: 0, stale: false };

export interface Search extends BrowsePage {
  loading: boolean;
  error?: Error;
  /** Whether the list has no room for another page. */
  isFull: boolean;
  /** Continues the search, or repeats the call that failed. */
  more(): void;
}

/** Runs the search in `call`, and starts over when it or `version` changes. */
export function useBrowse(call: Call<BrowsePage>, version: number): Search {
  const key = JSON.stringify([call, version]);
  const [step, setStep] = useState({ key, found: NOTHING });
  const [state, setState] = useState<{ step?: object; found: BrowsePage; loading: boolean; error?: Error }>({
    found: NOTHING,
    loading: true,
  });
  if (step.key !== key) setStep({ key, found: NOTHING });

  useEffect(() => {
    const [request]: [Call<BrowsePage> & { body: Browse }] = JSON.parse(step.key);
    const controller = new AbortController();
    let { found } = step;
    async function scan() {
      for (let calls = 1; ; calls++) {
        const body = found.next
          ? { ...request.body, from: undefined, cursor: found.next, asOf: found.asOf }
          : request.body;
        const page = await send({ ...request, body }, controller.signal);
        found = {
          ...page,
          items: [...found.items, ...page.items],
          scanned: found.scanned + page.scanned,
        };
        const loading = page.items.length === 0 && page.next != null && calls < MAX_CALLS;
        setState({ step, found, loading });
        if (!loading) return;
      }
    }
    scan().catch(
      (thrown) => controller.signal.aborted || setState({ step, found, loading: false, error: asError(thrown) }),
    );
    return () => controller.abort();
  }, [step]);

  const isCurrent = step.key === key && state.step === step;
  const { found, ...progress } = isCurrent ? state : { found: step.key === key ? step.found : NOTHING, loading: true };
  return {
    ...found,
    ...progress,
    isFull: found.items.length + PAGE_ITEMS > MAX_LISTED,
    more: () => setStep({ key, found }),
  };
}
