import { useRef, useState } from "preact/hooks";
import { asError } from "./client";
import { refreshAll } from "./resource";

export interface Action {
  busy: boolean;
  error?: Error;
  /** Runs a change, unless one is in progress, and then refreshes the screen. */
  run(change: () => Promise<unknown>): Promise<void>;
}

export function useAction(): Action {
  const [state, setState] = useState<Omit<Action, "run">>({ busy: false });
  const running = useRef(false);
  async function run(change: () => Promise<unknown>) {
    if (running.current) return;
    running.current = true;
    setState({ busy: true });
    try {
      await change();
      setState({ busy: false });
    } catch (thrown) {
      setState({ busy: false, error: asError(thrown) });
    }
    running.current = false;
    refreshAll();
  }
  return { ...state, run };
}
