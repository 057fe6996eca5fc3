import { Field, MoreOptions, Select } from "../../components/Fields";
import type { MessageForm } from "../../lib/message";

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
  const setter = (name: keyof MessageForm) => (value: string) => onChange((old) => ({ ...old, [name]: value }));
  const bind = (name: keyof MessageForm) => ({ value: form[name], onInput: setter(name) });
  return (
    <>
      <Field label={form.encoding === "text" ? "Body" : "Body in Base64"} rows={bodyRows} {...bind("body")} />
      <Field label="Tags" rows={2} hint="One name=value per line." {...bind("tags")} />
      <MoreOptions>
        <Select
          label="Encoding"
          value={form.encoding}
          onChange={setter("encoding")}
          options={[
            ["text", "Text"],
            ["base64", "Base64"],
          ]}
        />
        {hasId && <Field label="Message id" placeholder="Generated" {...bind("id")} />}
        <Field label="Metadata" {...bind("metadata")} />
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
