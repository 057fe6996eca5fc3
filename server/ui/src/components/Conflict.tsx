import { type Call, statusOf } from "../api/client";
import { useResource } from "../api/resource";
import { toYaml } from "../lib/yaml";
import { Button } from "./Button";
import { ErrorNotice, Loading } from "./States";

/** The revision that a change requires. Without one, the name must be unused. */
export type Revision = number | null | undefined;

export type DefinitionCall = Call<{ spec: object; revision?: Revision }>;

const reveal = (element: HTMLElement | null) => void element?.scrollIntoView({ block: "nearest" });

/** Shows what another user has saved during an edit, and offers to replace exactly that. */
export function Conflict({ current, onReplace }: { current: DefinitionCall; onReplace: (revision: Revision) => void }) {
  const { data, error } = useResource(current, 0);
  if (statusOf(error) === 404) {
    return (
      <div>
        <Button onClick={() => onReplace(null)}>Create it again with my entries</Button>
      </div>
    );
  }
  if (!data) return error ? <ErrorNotice error={error} isChange={false} /> : <Loading />;

  return (
    <section class="stack tight" ref={reveal}>
      <h3>What is saved now</h3>
      <pre class="code">{toYaml(data.spec)}</pre>
      <p class="muted">Your entries are still in the form. Copy into it whatever should stay of this version.</p>
      <div>
        <Button onClick={() => onReplace(data.revision)}>Replace it with my entries</Button>
      </div>
    </section>
  );
}
