import { useState } from "preact/hooks";
import { asError } from "../../api/client";
import { Field, MoreOptions, Select } from "../../components/Fields";
import { ErrorNotice } from "../../components/States";
import { type MessageForm, withEncoding } from "../../lib/message";

interface Props {
  form: MessageForm;
  onChange: (update: (old: MessageForm) => MessageForm) => void;
  isQueue: boolean;
  /** Whether the user may choose the message's id. */
  hasId?: boolean;
  bodyRows: number;
}

/** The fields of a message to send. */
export function MessageFields({ form, onChange, isQueue, hasId, bodyRows }: Props) {
  const bind = (name: keyof MessageForm) => ({
    value: form[name],
    onInput: (value: string) => onChange((old) => ({ ...old, [name]: value })),
  });

  const [failed, setFailed] = useState<{ body: string; error: Error }>();
  function convert(encoding: string) {
    try {
      const converted = withEncoding(form, encoding);
      onChange(() => converted);
    } catch (thrown) {
      setFailed({ body: form.body, error: asError(thrown) });
    }
  }

  return (
    <>
      <Field label={form.encoding === "text" ? "Body" : "Body in Base64"} rows={bodyRows} {...bind("body")} />
      {failed?.body === form.body && <ErrorNotice error={failed.error} isChange={false} />}
      <Field label="Tags" rows={2} hint="One name=value per line." {...bind("tags")} />
      <MoreOptions>
        <Select
          label="Encoding"
          value={form.encoding}
          onChange={convert}
          options={[
            ["text", "Text"],
            ["base64", "Base64"],
          ]}
        />
        {hasId && <Field label="Message id" placeholder="Generated" {...bind("id")} />}
        <Field label="Metadata" rows={1} {...bind("metadata")} />
        {isQueue && (
          <>
            <Field label="Delay in seconds" type="number" placeholder="None" {...bind("delay")} />
            <Field label="Time to live in seconds" type="number" placeholder="Unlimited" {...bind("expiration")} />
            <Field label="Max deliveries" type="number" placeholder="The broker's limit" {...bind("maxReceives")} />
            <Field label="Dead-letter queue" placeholder="None" {...bind("deadLetterQueue")} />
          </>
        )}
      </MoreOptions>
    </>
  );
}
