import { useLayoutEffect, useRef } from "preact/hooks";
import { withoutBidiControls } from "../lib/format";
import { createStore, useStore } from "../lib/store";

const TOAST_DURATION_MS = 6000;

const message = createStore("");
let timer: number | undefined;

/** Confirms that something has worked. Errors are shown next to what caused them, and stay. */
export function toast(text: string) {
  message.set(withoutBidiControls(text));
  clearTimeout(timer);
  timer = setTimeout(() => message.set(""), TOAST_DURATION_MS);
}

export const currentToast = () => message.get();

export function Toast() {
  const text = useStore(message);
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    // Showing a popover again puts it above any dialog that has opened since.
    if (text) element.current?.togglePopover(false);
    element.current?.togglePopover(true);
  }, [text]);
  return (
    <div ref={element} class="toast" role="status" popover="manual">
      {text && <p>{text}</p>}
    </div>
  );
}
