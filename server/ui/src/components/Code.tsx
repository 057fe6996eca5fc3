import { useMemo } from "preact/hooks";
import { jsonTokens } from "../lib/body";
import { Button } from "./Button";
import { toast } from "./Toast";

/** Browsers offer the clipboard only to pages on HTTPS or localhost. */
export function CopyButton({ text, what }: { text: string; what: string }) {
  if (!isSecureContext) return null;
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => toast(`Copied the ${what}.`),
      () => toast("The browser did not allow copying."),
    );
  return <Button variant="quiet" icon="copy" label={`Copy the ${what}`} onClick={copy} />;
}

export function Command({ text }: { text: string }) {
  return (
    <div class="command">
      <pre>{text}</pre>
      <CopyButton text={text} what="command" />
    </div>
  );
}

/** Shows JSON indented and colored, and any other text as it is. */
export function Json({ text }: { text: string }) {
  const content = useMemo(
    () =>
      jsonTokens(text)?.map((token, index) =>
        token.kind === "plain" ? (
          token.text
        ) : (
          <span key={index} class={`json-${token.kind}`}>
            {token.text}
          </span>
        ),
      ),
    [text],
  );
  return <pre class="code">{content ?? text}</pre>;
}
