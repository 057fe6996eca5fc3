import { useEffect, useState } from "preact/hooks";

const TYPING_DELAY_MS = 250;

/** Returns `value` once it has stopped changing. */
export function useDebounced(value: string): string {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), TYPING_DELAY_MS);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}
