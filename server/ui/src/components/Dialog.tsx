import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useAction } from "../api/action";
import { statusOf } from "../api/client";
import { Button } from "./Button";
import { Field } from "./Fields";
import { ErrorNotice } from "./States";

interface DialogProps {
  title: string;
  onClose: () => void;
  /** `drawer` fills the right side of the window. */
  shape?: "wide" | "drawer";
  tools?: ComponentChildren;
  children: ComponentChildren;
}

/** A modal dialog that is open for as long as it is rendered. */
export function Dialog({ title, onClose, shape, tools, children }: DialogProps) {
  const ref = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const opener = document.activeElement;
    const dialog = ref.current;
    dialog?.showModal();
    dialog?.querySelector<HTMLElement>(".dialog-body > .field :is(input, textarea, select)")?.focus();
    return () => {
      // This runs before the dialog is removed, and until then the rest of the page cannot take the focus.
      queueMicrotask(() => {
        if (document.activeElement !== document.body) return;
        (opener instanceof HTMLElement && opener.isConnected ? opener : document.querySelector("main"))?.focus();
      });
    };
  }, []);
  return (
    <dialog
      ref={ref}
      class={shape}
      aria-labelledby={id}
      onClose={onClose}
      closedby={shape === "drawer" ? "any" : undefined}
    >
      <header>
        <h2 id={id}>{title}</h2>
        {tools}
        <Button variant="quiet" icon="close" label="Close" onClick={onClose} />
      </header>
      {children}
    </dialog>
  );
}

interface FormProps extends Omit<DialogProps, "tools"> {
  submitLabel: string;
  /** Makes the change. The dialog closes when it succeeds, unless `staysOpen` is set. */
  onSubmit: () => Promise<unknown>;
  /** Adds a button for a dry run. Returns what to show if that succeeds. */
  onCheck?: () => Promise<ComponentChildren>;
  staysOpen?: boolean;
  disabled?: boolean;
  /** Marks the change as destructive: the user must type this name first. */
  confirmName?: string;
}

export function FormDialog({
  submitLabel,
  onSubmit,
  onCheck,
  staysOpen,
  disabled,
  confirmName,
  children,
  ...dialog
}: FormProps) {
  const action = useAction();
  const [typed, setTyped] = useState("");
  const [isCheck, setIsCheck] = useState(false);
  const [verdict, setVerdict] = useState<ComponentChildren>();
  const [isEdited, setEdited] = useState(false);
  // An error about the fields ends with their next edit. Others stay, because the change may have been made.
  const error = isEdited && (isCheck || statusOf(action.error) === 422) ? undefined : action.error;
  const isBlocked = disabled || action.busy || (confirmName !== undefined && typed.trim() !== confirmName.trim());
  const body = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    // The outcome is below the fields, which in a long form is out of view.
    if (action.error || verdict) body.current?.lastElementChild?.scrollIntoView({ block: "nearest" });
  }, [action.error, verdict]);
  function start(isDryRun: boolean, request: () => Promise<void>) {
    setIsCheck(isDryRun);
    setVerdict(undefined);
    setEdited(false);
    action.run(request);
  }
  function submit(event: Event) {
    event.preventDefault();
    if (isBlocked) return;
    start(false, async () => {
      await onSubmit();
      if (!staysOpen) dialog.onClose();
    });
  }
  return (
    <Dialog {...dialog}>
      <form onSubmit={submit} onInput={() => setEdited(true)}>
        <div class="dialog-body" ref={body}>
          {children}
          {confirmName !== undefined && (
            <Field
              label={
                <>
                  Type <code>{confirmName}</code> to confirm
                </>
              }
              value={typed}
              onInput={setTyped}
            />
          )}
          {onCheck && (
            <div>
              <Button disabled={isBlocked} onClick={() => start(true, async () => setVerdict(await onCheck()))}>
                Check without saving
              </Button>
            </div>
          )}
          {!isEdited && verdict}
          <ErrorNotice error={error} isChange={!isCheck} />
        </div>
        <footer>
          <Button onClick={dialog.onClose}>Cancel</Button>
          <Button submit variant={confirmName === undefined ? "primary" : "danger"} disabled={isBlocked}>
            {action.busy ? "Working…" : submitLabel}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}
