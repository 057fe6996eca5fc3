// Every request that the dashboard makes.
import type { Call } from "./client";
import type * as T from "./types";

export const PAGE_ITEMS = 50;

const encode = encodeURIComponent;
const channelPath = ({ kind, name }: T.ChannelId) => `channels/${kind}/${encode(name)}`;
const messagePath = (channel: T.ChannelId, { sequence, delayedId }: T.MessageId) =>
  `${channelPath(channel)}/${delayedId ? `delayed/${encode(delayedId)}` : `messages/${sequence}`}`;
const subscriberPath = (channel: T.ChannelId, { type, name }: T.SubscriberId) =>
  `${channelPath(channel)}/subscribers/${type}/${encode(name)}`;
const rulePath = ({ kind, pattern }: T.RuleId) => `rules/${kind}/${encode(pattern)}`;
const schedulePath = (name: string) => `schedules/${encode(name)}`;
/** Applies a change only to the revision that the user saw. Without one, only if nothing has the name yet. */
const precondition = (revision?: number | null): Record<string, string> =>
  revision == null ? { "if-none-match": "*" } : { "if-match": `"${revision}"` };
/** The API gives no revision for a definition that a file shadows, so deleting that one has no condition. */
const deletePrecondition = (revision?: number | null) => (revision == null ? undefined : precondition(revision));

type Query = Call<unknown>["query"];
const get = <R>(path: string, query?: Query): Call<R> => ({ method: "GET", path, query });
const list = <R>(path: string, query?: Query) => get<T.Page<R>>(path, { limit: PAGE_ITEMS, ...query });
const post = <R>(path: string, body?: unknown, query?: Query): Call<R> => ({ method: "POST", path, body, query });
const put = <R>(path: string, body?: unknown, query?: Query): Call<R> => ({ method: "PUT", path, body, query });
const remove = <R>(path: string, query?: Query): Call<R> => ({ method: "DELETE", path, query });

interface ChannelQuery extends NonNullable<Query> {
  kind?: T.ChannelKind;
  search?: string;
  sort?: string;
  deadLetters?: true;
  limit?: number;
}

interface FilePartQuery extends NonNullable<Query> {
  isLast: boolean;
  cursor?: string;
  fromLine: number;
  dryRun: boolean;
}

export const api = {
  session: () => get<T.SessionInfo>("session"),
  overview: () => get<T.Overview>("overview"),

  channels: (query: ChannelQuery) => list<T.Channel>("channels", query),
  channel: (channel: T.ChannelId) => get<T.ChannelDetails>(channelPath(channel)),
  team: (prefix: string) => get<T.Team>(`teams/${encode(prefix)}`),
  removeTeam: ({ prefix, plan }: T.Team) => remove<T.Team>(`teams/${encode(prefix)}`, { plan }),
  createChannel: (channel: T.ChannelId) => put(channelPath(channel)),
  deleteChannel: (channel: T.SeenChannel) => remove<T.Count>(channelPath(channel), { asOf: channel.asOf }),
  purge: (channel: T.SeenChannel) => post<T.Count>(`${channelPath(channel)}/purge`, undefined, { asOf: channel.asOf }),
  controlQueue: (channel: T.ChannelId, action: "pause" | "resume") => post(`${channelPath(channel)}/${action}`),
  // A `query` leaves out empty values, and without its key this would reach the whole queue.
  controlKey: (channel: T.ChannelId, key: string, action: "pause" | "resume") =>
    post(`${channelPath(channel)}/${action}?key=${encode(key)}`),
  keys: (channel: T.ChannelId, key: string) => list<T.QueueKey>(`${channelPath(channel)}/keys`, { key }),

  sendMessage: (channel: T.ChannelId, message: T.NewMessage) =>
    post<T.SentMessage>(`${channelPath(channel)}/messages`, message),
  correct: (channel: T.SeenChannel, message: T.MessageId, correction: T.Correction) =>
    post<T.CorrectedMessage>(`${messagePath(channel, message)}/correct`, { ...correction, asOf: channel.asOf }),
  browse: (channel: T.ChannelId, search: T.Browse) =>
    post<T.BrowsePage>(`${channelPath(channel)}/browse`, { limit: PAGE_ITEMS, ...search }),
  causes: (channel: T.ChannelId, search: T.Browse) => post<T.CausePage>(`${channelPath(channel)}/causes`, search),
  exportMessages: (channel: T.ChannelId, search: T.Browse) =>
    post<T.ExportPage>(`${channelPath(channel)}/export`, search),
  importFilePart: (channel: T.ChannelId, bytes: ArrayBuffer, query: FilePartQuery) => ({
    ...post<T.FilePartResult>(`${channelPath(channel)}/import-file`, bytes, query),
    headers: { "content-type": "application/octet-stream" },
  }),
  tail: (channel: T.ChannelId, text?: string) => post<T.TailUpdate>(`${channelPath(channel)}/tail`, { text }),
  message: (channel: T.SeenChannel, message: T.MessageId) =>
    get<T.Message>(messagePath(channel, message), { asOf: channel.asOf }),
  cancelDelayed: (channel: T.SeenChannel, key: string) =>
    remove<T.Cancellation>(`${channelPath(channel)}/delayed`, { key, asOf: channel.asOf }),

  exchanges: (search: string) => list<T.Exchange>("exchanges", { search }),
  exchange: (name: string) => get<T.ExchangeDetails>(`exchanges/${encode(name)}`),
  deleteExchange: (name: string) => remove(`exchanges/${encode(name)}`),

  groups: (search: string, sort: string) => list<T.Group>("groups", { search, sort }),
  partitions: (channel: T.ChannelId, group: string | null) =>
    get<T.Topic>(`${channelPath(channel)}/partitions`, { group }),
  subscribers: (channel: T.ChannelId, search: string) =>
    list<T.Subscriber>(`${channelPath(channel)}/subscribers`, { search }),
  resetSubscriber: (channel: T.SeenChannel, subscriber: T.SubscriberId, to: T.ResetTarget, dryRun: boolean) =>
    put<T.ResetResult>(subscriberPath(channel, subscriber), { to, dryRun }, { asOf: channel.asOf }),
  deleteSubscriber: (channel: T.SeenChannel, subscriber: T.Subscriber) =>
    remove(subscriberPath(channel, subscriber), { asOf: channel.asOf }),

  transactions: (topic: string) => list<T.Transaction>("transactions", { topic }),
  abortTransaction: ({ transactionalId, firstEntry }: T.Transaction) =>
    post<T.Transaction>("transactions/abort", { transactionalId, firstEntry }),

  jobs: () => list<T.Job>("jobs"),
  job: (id: string) => get<T.Job>(`jobs/${encode(id)}`),
  previewJob: (job: T.NewJob) => post<T.JobPreview>("jobs", job, { dryRun: true }),
  startJob: (job: T.NewJob) => post<T.Job>("jobs", job),
  cancelJob: (id: string) => remove(`jobs/${encode(id)}`),

  bindings: () => list<T.Binding>("bindings"),
  binding: (name: string) => get<T.Binding>(`bindings/${encode(name)}`),
  bindingChannels: (name: string) => get<T.BindingChannels>(`bindings/${encode(name)}/channels`),
  saveBinding: (name: string, definition: T.NewBinding, revision: number | null | undefined, dryRun: boolean) => ({
    ...put(`bindings/${encode(name)}`, definition, { dryRun }),
    headers: precondition(revision),
  }),
  deleteBinding: ({ name, revision }: T.Binding) => ({
    ...remove(`bindings/${encode(name)}`),
    headers: precondition(revision),
  }),
  controlBinding: (name: string, action: "pause" | "resume") => post(`bindings/${encode(name)}/${action}`),
  previewSkip: (name: string) => post<T.SkippedMessage>(`bindings/${encode(name)}/skip`, undefined, { dryRun: true }),
  skipBindingMessage: (name: string, token: string, count: number) =>
    post<T.SkippedMessage>(`bindings/${encode(name)}/skip`, undefined, { token, count }),
  tryBinding: (name: string, metadata: Record<string, string>, text: string) =>
    post(`bindings/${encode(name)}/try`, { metadata, text }),
  transformSample: (name: string, message: T.TransformMessage, transform?: string) =>
    post<T.TransformResult>(`bindings/${encode(name)}/transform`, { message, transform }),

  rules: (kind?: T.ChannelKind) => list<T.Rule>("rules", { kind }),
  rule: (rule: T.RuleId) => get<T.Rule>(rulePath(rule)),
  saveRule: (rule: T.RuleId, spec: T.Rule["spec"], revision?: number | null) => ({
    ...put<T.Rule>(rulePath(rule), { spec }),
    headers: precondition(revision),
  }),
  deleteRule: (rule: T.Rule) => ({ ...remove(rulePath(rule)), headers: deletePrecondition(rule.revision) }),

  schedules: () => list<T.Schedule>("schedules"),
  schedule: (name: string) => get<T.Schedule>(schedulePath(name)),
  saveSchedule: (name: string, spec: T.ScheduleSpec, revision: number | null | undefined, dryRun: boolean) => ({
    ...put<T.Schedule>(schedulePath(name), { spec }, { dryRun }),
    headers: precondition(revision),
  }),
  deleteSchedule: ({ name, revision }: T.Schedule) => ({
    ...remove(schedulePath(name)),
    headers: deletePrecondition(revision),
  }),
  controlSchedule: (name: string, action: "pause" | "resume") => post(`${schedulePath(name)}/${action}`),
  fireSchedule: (name: string) => post<T.SentMessage>(`${schedulePath(name)}/fire`),

  users: (search: string) => list<T.User>("users", { search }),
  user: (name: string) => get<T.User>(`users/${encode(name)}`),
  saveUser: (name: string, user: T.NewUser, revision?: number | null) => ({
    ...put<T.User>(`users/${encode(name)}`, user),
    headers: precondition(revision),
  }),
  retirePassword: ({ name, revision }: T.User) => ({
    ...remove(`users/${encode(name)}/previous-password`),
    headers: precondition(revision),
  }),
  userGroups: (search: string) => list<T.UserGroup>("user-groups", { search }),
  userGroup: (name: string) => get<T.UserGroup>(`user-groups/${encode(name)}`),
  saveUserGroup: ({ name, spec, revision }: T.UserGroup) => ({
    ...put<T.UserGroup>(`user-groups/${encode(name)}`, { spec }),
    headers: precondition(revision),
  }),
  deleteUserGroup: ({ name, revision }: T.UserGroup) => ({
    ...remove(`user-groups/${encode(name)}`),
    headers: precondition(revision),
  }),
  deleteUser: ({ name, revision }: T.User) => ({ ...remove(`users/${encode(name)}`), headers: precondition(revision) }),

  quotas: () => list<T.Quota>("quotas"),
  quota: (name: string) => get<T.Quota>(`quotas/${encode(name)}`),
  saveQuota: (name: string, spec: T.Quota["spec"], revision?: number | null) => ({
    ...put<T.Quota>(`quotas/${encode(name)}`, { spec }),
    headers: precondition(revision),
  }),
  deleteQuota: ({ name, revision }: T.Quota) => ({
    ...remove(`quotas/${encode(name)}`),
    headers: precondition(revision),
  }),

  cluster: () => get<T.Cluster>("cluster"),
  changeCluster: (change: "transfer" | "add" | "remove" | "resume", details: T.ClusterChange) =>
    post(`cluster/${change}`, details),
  requestBackup: () => post<T.BackupRequest>("backups/requests"),
  backupRequest: (number: number) => get<T.BackupRequest>(`backups/requests/${number}`),

  clients: (search: string) => list<T.Client>("clients", { search }),
  clientsWithPreviousPassword: (user: string) => list<T.Client>("clients", { previousPasswordOf: user }),
  disconnectClient: (clientId: string) => post<T.ClientDisconnected>("clients/disconnect", { clientId }),
  audit: (search: string) => list<T.AuditRecord>("audit", { search }),
  config: () => get<T.Page<T.Setting>>("config"),
};
