// The messages of a queue or of stored events: search them, open one, and start jobs on them.
import { useState } from "preact/hooks";
import { api } from "../../api/routes";
import type { Browse, ChannelDetails, Filter, JobAction, Message, NewJob } from "../../api/types";
import { Button } from "../../components/Button";
import { Empty, ErrorNotice, Failure, Loading, Notice, Staleness } from "../../components/States";
import { parseFilter, parsePosition } from "../../lib/filter";
import { count, plural } from "../../lib/format";
import { setParameters, useRoute } from "../../lib/router";
import { type Search, useBrowse } from "./browse";
import { Causes } from "./Causes";
import { ExportDialog } from "./ExportDialog";
import { ImportDialog } from "./ImportDialog";
import { DelayedJobButtons, JobButtons, JobDialog } from "./JobDialog";
import { MessageDrawer } from "./MessageDrawer";
import { MessageTable } from "./MessageTable";
import { SearchBar } from "./SearchBar";

interface Props {
  channel: ChannelDetails;
  /** The list is loaded again when this changes. */
  changes?: number;
  /** Keeps the queue's other messages out of the list, and out of every job and export. */
  onlyDeadLetters?: boolean;
}

/** Only a dead letter has a reason and a cause, so either field can carry the condition. */
const amongDeadLetters = (filter: Filter) => ({
  ["reason" in filter ? "cause" : "reason"]: { exists: true },
  ...filter,
});

/** A queue that is created again reuses its sequences. */
const identityOf = ({ sequence, time }: Message) => `${sequence} ${time}`;

const clearSearch = (
  <Button onClick={() => setParameters({ text: null, key: null, filter: null, from: null })}>Clear the search</Button>
);

export function Messages(props: Props) {
  const filter = parseFilter(useRoute().query.get("filter"));
  if (props.channel.canRead && filter) return <Browser {...props} conditions={filter} />;
  return (
    <div class="card">
      {props.channel.canRead ? (
        <Empty icon="error" title="The filter in this link is invalid" action={clearSearch} />
      ) : (
        <Empty icon="lock" title="You may not read these messages">
          That needs the Read permission on this channel.
        </Empty>
      )}
    </div>
  );
}

function Browser({ channel, changes = 0, onlyDeadLetters, conditions }: Props & { conditions: Filter }) {
  const { query } = useRoute();
  const isQueue = channel.kind === "queues";
  const show = query.get("show") ?? (isQueue ? "oldest" : "newest");
  const isDelayed = show === "delayed";
  const text = query.get("text") || undefined;
  const from = isDelayed ? undefined : parsePosition(query.get("from") ?? "");
  const key = query.get("key") || undefined;
  const filter = onlyDeadLetters ? amongDeadLetters(conditions) : conditions;
  const request = {
    filter,
    text,
    key,
    from,
    reverse: show === "newest",
    state: isDelayed ? "delayed" : "stored",
  } satisfies Browse;
  const isFiltered = text !== undefined || key !== undefined || Object.keys(conditions).length > 0;

  const [refreshes, setRefreshes] = useState(0);
  const refresh = () => setRefreshes((old) => old + 1);
  const search = useBrowse(api.browse(channel, request), changes + refreshes);
  const { items, asOf } = search;

  const [ticked, setTicked] = useState(new Set<string>());
  const tick = (sequences: number[]) =>
    setTicked(new Set(items.filter((item) => sequences.includes(item.sequence ?? 0)).map(identityOf)));
  // Only what is listed counts as selected, so that a job never touches a message that a later search has hidden.
  const selected = items.filter((item) => ticked.has(identityOf(item))).flatMap(({ sequence }) => sequence ?? []);
  const canStartJobs = isQueue && channel.canWrite && !isDelayed;
  const [job, setJob] = useState<NewJob>();
  const startJob = (action: JobAction, scope: Partial<NewJob>) => setJob({ action, channel: channel.name, ...scope });

  const [transfer, setTransfer] = useState<"export" | "import">();
  const endTransfer = () => setTransfer(undefined);

  const opened = query.get("message");
  const open = (message?: Message) => setParameters({ message: message?.sequence ?? message?.delayedId });
  const openIndex = items.findIndex((item) => String(item.sequence ?? item.delayedId) === opened);

  return (
    <>
      <SearchBar
        search={{ ...request, filter: conditions }}
        hasDelayed={channel.delayed > 0 && !onlyDeadLetters}
        hasKeys={!isQueue}
        onRefresh={refresh}
      >
        <Button
          icon="download"
          disabled={items.length === 0 && !search.next && !search.delayed}
          onClick={() => setTransfer("export")}
        >
          Export
        </Button>
        {channel.canSend && !channel.mirror && !onlyDeadLetters && (
          <Button onClick={() => setTransfer("import")}>Import</Button>
        )}
      </SearchBar>
      {transfer === "export" && <ExportDialog channel={channel} search={request} onClose={endTransfer} />}
      {transfer === "import" && <ImportDialog channel={channel} onImported={refresh} onClose={endTransfer} />}
      <Staleness stale={search.stale && !channel.stale} />
      {!!search.withheld && (
        <Notice tone="info">Not shown: {plural(search.withheld, "event")} in or behind an open transaction.</Notice>
      )}
      {!!search.delayed && !onlyDeadLetters && (
        <Notice tone="info">
          This list leaves out {plural(search.delayed, "delayed message")}.{" "}
          <Button onClick={() => setParameters({ show: "delayed" })}>{isFiltered ? "Search" : "Show"} them</Button>
        </Notice>
      )}
      {channel.deadLetters && !isDelayed && (
        <Causes call={api.causes(channel, { filter, text })} version={changes + refreshes} filter={conditions} />
      )}
      <div class="card messages" aria-busy={search.loading}>
        {canStartJobs && items.length > 0 && (
          <header>
            <span class="muted">
              {selected.length > 0
                ? `${count(selected.length)} selected`
                : `Select messages, or act on all${from === undefined ? " of them" : ", wherever the list starts"}`}
            </span>
            <JobButtons
              scope={selected.length > 0 ? "selected" : isFiltered ? "all matches" : "all"}
              canRedrive={channel.deadLetters || items.some((item) => item.origin ?? item.source?.binding)}
              onChoose={(action) =>
                startJob(action, selected.length > 0 ? { sequences: selected, asOf } : { filter, text })
              }
            />
          </header>
        )}
        {isDelayed && channel.canWrite && items.length > 0 && (
          <header>
            <span class="muted">To act on some of them, narrow the search</span>
            <DelayedJobButtons
              scope={isFiltered ? "all matches" : "all"}
              onChoose={(action) => startJob(action, { state: "delayed", filter, text })}
            />
          </header>
        )}
        {items.length > 0 ? (
          <MessageTable messages={items} selected={canStartJobs ? selected : undefined} onSelect={tick} onOpen={open} />
        ) : (
          <NoMessages search={search} isNarrowed={isFiltered || from !== undefined} onlyDeadLetters={onlyDeadLetters} />
        )}
        {items.length > 0 && <Progress search={search} isFiltered={isFiltered} />}
      </div>
      {opened && (
        <MessageDrawer
          channel={{ ...channel, asOf }}
          id={opened.includes("-") ? { delayedId: opened } : { sequence: Number(opened) }}
          listed={items[openIndex]}
          previous={items[openIndex - 1]}
          next={openIndex < 0 ? undefined : items[openIndex + 1]}
          onOpen={open}
          onChanged={refresh}
          onJob={(action, sequence) => {
            open(undefined);
            startJob(action, { sequences: [sequence], asOf });
          }}
        />
      )}
      {job && (
        <JobDialog
          scope={job}
          onChanged={() => {
            tick([]);
            refresh();
          }}
          onClose={() => setJob(undefined)}
        />
      )}
    </>
  );
}

/** "Not found yet" differs from "not there": a search may stop before the end of the channel. */
function NoMessages({
  search,
  isNarrowed,
  onlyDeadLetters,
}: {
  search: Search;
  isNarrowed: boolean;
  onlyDeadLetters?: boolean;
}) {
  const searched = `Searched ${plural(search.scanned, "message")}`;
  if (search.error) return <Failure error={search.error} retry={search.more} />;
  if (search.loading)
    return search.scanned > 0 ? (
      <Empty icon="search" title="Searching…">
        {searched} so far.
      </Empty>
    ) : (
      <Loading />
    );
  if (search.next) {
    return (
      <Empty icon="search" title="No match yet" action={<Button onClick={search.more}>Keep searching</Button>}>
        {searched}, and there are more.
      </Empty>
    );
  }
  if (!isNarrowed)
    return (
      <Empty title={onlyDeadLetters ? "No dead letters" : "No messages"}>
        There were none when this list was loaded.
      </Empty>
    );
  return (
    <Empty icon="search" title="No message matches" action={clearSearch}>
      {searched}, up to the end of the channel.
    </Empty>
  );
}

function Progress({ search, isFiltered }: { search: Search; isFiltered: boolean }) {
  const { items, scanned, next, loading, error, isFull } = search;
  const listed = isFiltered
    ? `${count(items.length)} found in ${plural(scanned, "message")}`
    : plural(items.length, "message");
  const rest = !next ? "That is all." : isFull ? "To see others, narrow the search or start later." : "There are more.";
  return (
    <footer>
      <span class="muted" role="status">
        {listed}. {rest}
      </span>
      <ErrorNotice error={error} isChange={false} />
      {next && !isFull && (
        <Button disabled={loading} onClick={search.more}>
          {loading ? "Loading…" : "Show more"}
        </Button>
      )}
    </footer>
  );
}
