// Scenarios for events, events-store, commands and queries.
'use strict';

const { EventStoreType } = require('kubemq-js');
const { bytes, check, sleep, same, text, texts, until } = require('./world.js');

const PROBE = 'probe';
// A message body just under the size limit of every SDK.
const LARGE = '0123456789'.repeat(300_000);

/** Collects the messages of a subscriber. Probes, which show that the subscription works, are only counted. */
class Inbox {
  constructor() {
    this.received = [];
    this.errors = [];
    this.probes = 0;
    // Whether to resubscribe when the subscription ends. This SDK only reports the end to the application.
    this.resubscribes = false;
  }

  put(error, message) {
    if (error) this.errors.push(error);
    else if (text(message.body) === PROBE) this.probes++;
    else this.received.push(message);
  }

  bodies() {
    return this.received.map((message) => text(message.body));
  }

  async has(...expected) {
    await until(`${expected.length} messages`, () => this.received.length >= expected.length);
    same(this.bodies(), expected);
  }
}

async function subscribe(client, request, receive = (inbox, message) => inbox.put(null, message)) {
  const inbox = new Inbox();
  const begin = async () => {
    const subscription = await client.subscribe(request, (error, message) => {
      if (!error) return receive(inbox, message);
      inbox.put(error);
      if (!inbox.resubscribes) return;
      subscription.unsubscribe();
      setTimeout(begin, 100);
    });
    inbox.leave = () => subscription.unsubscribe();
  };
  await begin();
  return inbox;
}

/** Restarts the server with resubscription enabled for the inbox, then runs `rest`. */
async function outage(w, how, sender, inbox, rest) {
  inbox.resubscribes = true;
  try {
    await w.restartServer(how);
    await w.connected(sender);
    inbox.probes = 0;
    await rest();
  } finally {
    inbox.resubscribes = false;
  }
}

const toEvents = (client, channel, group) => subscribe(client, { channel, group });

const toStore = (client, channel, requestType, requestTypeValue = 0, group = '') =>
  subscribe(client, { channel, group, requestType, requestTypeValue });

async function send(client, channel, ...bodies) {
  for (const body of bodies) {
    const result = await client.send({ channel, body: bytes(body) });
    check(result.sent, result);
  }
}

/** Sends probes until every subscriber has seen one. */
async function ready(client, channel, ...inboxes) {
  await until('the subscriptions', async () => {
    await send(client, channel, PROBE);
    return inboxes.every((inbox) => inbox.probes > 0);
  });
}

/** Waits until the members together have the expected messages, and checks that each has at least one. */
async function expectShared(expected, ...members) {
  const union = () => members.flatMap((member) => member.bodies());
  await until('the group to receive all messages', () => union().length >= expected.length);
  same(union().sort(), expected.sort());
  check(members.every((member) => member.received.length > 0), 'a group member received no messages');
}

async function eventsSend(w) {
  const client = w.client('EventsClient');
  const inbox = await toEvents(client, w.channel);
  await ready(client, w.channel, inbox);
  await client.send({ id: 'my-id', channel: w.channel, metadata: 'metadata', body: bytes('body') });
  await inbox.has('body');
  const [event] = inbox.received;
  same([event.id, event.metadata, event.channel], ['my-id', 'metadata', w.channel]);
}

async function eventsStream(w) {
  const client = w.client('EventsClient');
  const inbox = await toEvents(client, w.channel);
  await ready(client, w.channel, inbox);
  const errors = [];
  const stream = await client.stream((error) => error && errors.push(error));
  for (const body of texts(1, 100)) stream.write({ channel: w.channel, body: bytes(body) });
  await inbox.has(...texts(1, 100));
  stream.end();
  same(errors, []);
}

async function eventsFanOut(w) {
  const client = w.client('EventsClient');
  const inboxes = [await toEvents(client, w.channel), await toEvents(client, w.channel)];
  await ready(client, w.channel, ...inboxes);
  await send(client, w.channel, ...texts(1, 20));
  for (const inbox of inboxes) await inbox.has(...texts(1, 20));
}

async function eventsGroups(w) {
  const client = w.client('EventsClient');
  const [one, two] = [await toEvents(client, w.channel, 'group'), await toEvents(client, w.channel, 'group')];
  const [other, single] = [await toEvents(client, w.channel, 'other'), await toEvents(client, w.channel)];
  await ready(client, w.channel, one, two, other, single);
  await send(client, w.channel, ...texts(1, 60));
  await single.has(...texts(1, 60));
  await other.has(...texts(1, 60));
  await expectShared(texts(1, 60), one, two);
}

async function eventsGroupLeft(w) {
  const client = w.client('EventsClient');
  const [stays, leaves] = [await toEvents(client, w.channel, 'group'), await toEvents(client, w.channel, 'group')];
  await ready(client, w.channel, stays, leaves);
  // The SDK takes two seconds to unsubscribe.
  leaves.leave();
  let round = 0;
  await until('the remaining member to get a full round', async () => {
    round++;
    const bodies = texts(1, 20).map((number) => `${round}-${number}`);
    await send(client, w.channel, ...bodies);
    for (let time = 0; time < 20; time++) {
      if (JSON.stringify(stays.bodies().slice(-20)) === JSON.stringify(bodies)) return true;
      await sleep(20);
    }
    return false;
  });
}

async function eventsWildcards(w) {
  const client = w.client('EventsClient');
  const [star, rest] = [await toEvents(client, w.channel + '.*'), await toEvents(client, w.channel + '.>')];
  await ready(client, w.channel + '.p', star, rest);
  await send(client, w.channel + '.a.b', 'deep');
  await send(client, w.channel + '.a', 'flat');
  await rest.has('deep', 'flat');
  await star.has('flat');
  same(rest.received.map((event) => event.channel), [w.channel + '.a.b', w.channel + '.a']);
}

async function eventsDuplicateIds(w) {
  const [one, two] = [w.client('EventsClient'), w.client('EventsClient')];
  const inboxes = [await toEvents(one, w.channel), await toEvents(two, w.channel)];
  await ready(one, w.channel, ...inboxes);
  await send(two, w.channel, ...texts(1, 20));
  for (const inbox of inboxes) await inbox.has(...texts(1, 20));
}

async function eventsLarge(w) {
  const client = w.client('EventsClient');
  const inbox = await toEvents(client, w.channel);
  await ready(client, w.channel, inbox);
  await send(client, w.channel, LARGE);
  await until('the event', () => inbox.received.length > 0);
  check(inbox.bodies()[0] === LARGE, 'the body changed');
}

async function eventsReconnect(w, how) {
  const [client, sender] = [w.client('EventsClient'), w.client('EventsClient', 'sender')];
  const inbox = await toEvents(client, w.channel);
  await ready(sender, w.channel, inbox);
  await outage(w, how, sender, inbox, async () => {
    await ready(sender, w.channel, inbox);
    await send(sender, w.channel, ...texts(1, 10));
    await inbox.has(...texts(1, 10));
  });
}

async function storeSend(w) {
  const client = w.client('EventsStoreClient');
  const result = await client.send({ id: 'my-id', channel: w.channel, metadata: 'metadata', body: bytes('body') });
  check(result.sent && result.id === 'my-id' && !result.error, result);
  const inbox = await toStore(client, w.channel, EventStoreType.StartFromFirst);
  await inbox.has('body');
  const [event] = inbox.received;
  same([event.id, event.metadata, event.channel, event.sequence], ['my-id', 'metadata', w.channel, 1]);
  check(Math.abs(event.timestamp / 1e6 - Date.now()) < 60_000, event);
}

async function storeStream(w) {
  const client = w.client('EventsStoreClient');
  const results = [];
  const stream = await client.stream((error, result) => {
    // The SDK also calls this with no error and no result after it writes an event.
    if (error || result) results.push(error ?? result);
  });
  const ids = texts(1, 100).map((number) => `id-${number}`);
  for (const id of ids) stream.write({ id, channel: w.channel, body: bytes(id) });
  await until('the results', () => results.length >= 100);
  check(results.every((result) => result.sent), results);
  same(results.map((result) => result.id).sort(), [...ids].sort());
  stream.end();
  const inbox = await toStore(client, w.channel, EventStoreType.StartFromFirst);
  await inbox.has(...ids);
}

/** Stores events one at a time until the subscriber receives one. */
async function firstNew(w, client, inbox) {
  let number = 0;
  await until('a new event', async () => {
    await send(client, w.channel, `new ${++number}`);
    return inbox.received.length > 0;
  });
  return inbox.received[0];
}

async function storeNewOnly(w) {
  const client = w.client('EventsStoreClient');
  await send(client, w.channel, ...texts(1, 3));
  const event = await firstNew(w, client, await toStore(client, w.channel, EventStoreType.StartNewOnly));
  check(text(event.body).startsWith('new') && event.sequence > 3, event);
}

/** Stores ten events and expects those from sequence `first` onward, followed by events stored later. */
async function storeFrom(w, first, type, value) {
  const client = w.client('EventsStoreClient');
  await send(client, w.channel, ...texts(1, 10));
  const inbox = await toStore(client, w.channel, type, value);
  await inbox.has(...texts(first, 10));
  await send(client, w.channel, ...texts(11, 12));
  await inbox.has(...texts(first, 12));
  same(inbox.received.map((event) => String(event.sequence)), texts(first, 12));
}

async function storeSequenceAhead(w) {
  const client = w.client('EventsStoreClient');
  await send(client, w.channel, ...texts(1, 3));
  const event = await firstNew(w, client, await toStore(client, w.channel, EventStoreType.StartAtSequence, 4));
  same([text(event.body), event.sequence], ['new 1', 4]);
}

async function storeGaps(w) {
  const client = w.client('EventsStoreClient');
  const inbox = await toStore(client, 'compacted', EventStoreType.StartAtSequence, 2);
  await inbox.has('3', '7', '8', '10');
  await send(client, 'compacted', '11');
  await inbox.has('3', '7', '8', '10', '11');
  same(inbox.received.map((event) => String(event.sequence)), inbox.bodies());
}

async function storeTime(w) {
  const client = w.client('EventsStoreClient');
  await send(client, w.channel, ...texts(1, 5));
  await sleep(2500);
  const seconds = Math.floor(Date.now() / 1000) - 1;
  await send(client, w.channel, ...texts(6, 10));
  const inbox = await toStore(client, w.channel, EventStoreType.StartAtTime, seconds);
  await inbox.has(...texts(6, 10));
}

async function storeDelta(w) {
  const client = w.client('EventsStoreClient');
  await send(client, w.channel, ...texts(1, 5));
  const pausedAt = performance.now();
  await sleep(5000);
  await send(client, w.channel, ...texts(6, 10));

  // The start falls into the pause, however long the sends took.
  const seconds = Math.floor((performance.now() - pausedAt) / 1000) - 1;
  const inbox = await toStore(client, w.channel, EventStoreType.StartAtTimeDelta, seconds);
  await inbox.has(...texts(6, 10));
}

async function storeGroups(w) {
  const members = [];
  for (const id of ['one', 'two']) {
    const client = w.client('EventsStoreClient', id);
    members.push(await toStore(client, w.channel, EventStoreType.StartFromFirst, 0, 'group'));
  }
  const sender = w.client('EventsStoreClient');
  await ready(sender, w.channel, ...members);
  await send(sender, w.channel, ...texts(1, 100));
  await expectShared(texts(1, 100), ...members);
  for (const member of members) {
    const sequences = member.received.map((event) => event.sequence);
    same(sequences, [...sequences].sort((a, b) => a - b));
  }
}

async function storeResume(w) {
  const sender = w.client('EventsStoreClient', 'sender');
  await send(sender, w.channel, ...texts(1, 5));
  const client = w.client('EventsStoreClient', 'resumes');
  const first = await toStore(client, w.channel, EventStoreType.StartFromFirst);
  await first.has(...texts(1, 5));
  // The SDK takes two seconds to unsubscribe.
  first.leave();
  await until('the end of the subscription', () => first.errors.length > 0);
  await send(sender, w.channel, ...texts(6, 8));
  const second = await toStore(client, w.channel, EventStoreType.StartFromFirst);
  await second.has(...texts(6, 8));
}

async function storeWildcards(w) {
  const inbox = await toStore(w.client('EventsStoreClient'), w.channel + '.*', EventStoreType.StartFromFirst);
  await until('the subscription error', () => inbox.errors.length > 0);
  check(inbox.errors[0].message.includes('Error 107'), inbox.errors[0].message);
}

async function storeDuplicateIds(w) {
  const [one, two] = [w.client('EventsStoreClient'), w.client('EventsStoreClient')];
  const first = await toStore(one, w.channel, EventStoreType.StartFromFirst);
  await send(two, w.channel, '1');
  await first.has('1');
  const second = await toStore(two, w.channel, EventStoreType.StartFromFirst);
  const other = await toStore(two, w.channel + '.other', EventStoreType.StartFromFirst);
  await send(one, w.channel, '2');
  await send(one, w.channel + '.other', '3');
  await first.has('1', '2');
  await until('the event on the second subscription', () => second.bodies().includes('2'));
  await other.has('3');
}

async function storeLarge(w) {
  const client = w.client('EventsStoreClient');
  await send(client, w.channel, LARGE);
  const inbox = await toStore(client, w.channel, EventStoreType.StartFromFirst);
  await until('the event', () => inbox.received.length > 0);
  check(inbox.bodies()[0] === LARGE, 'the body changed');
}

async function storeReconnect(w, how) {
  const [client, sender] = [w.client('EventsStoreClient'), w.client('EventsStoreClient', 'sender')];
  const inbox = await toStore(client, w.channel, EventStoreType.StartFromFirst);
  await send(sender, w.channel, ...texts(1, 5));
  await inbox.has(...texts(1, 5));
  await outage(w, how, sender, inbox, async () => {
    await send(sender, w.channel, ...texts(6, 10));
    await until('the last event', () => inbox.bodies().includes('10'));
    // Events that were in flight when the server went down may be delivered twice.
    same([...new Set(inbox.bodies())], texts(1, 10));
  });
}

/** Responds to commands or queries. Echoes the metadata of a query, and returns an error if the body is "fail". */
function respond(client, channel, group) {
  return subscribe(client, { channel, group }, (inbox, request) => {
    const failed = text(request.body) === 'fail';
    const response = {
      id: request.id,
      replyChannel: request.replyChannel,
      clientId: 'js1',
      timestamp: Date.now(),
      executed: !failed,
      error: failed ? 'it failed' : '',
      metadata: request.metadata,
      body: bytes('answer to ' + text(request.body)),
    };
    client.response(response).then(() => inbox.put(null, request), (error) => inbox.put(error));
  });
}

const sendRequest = (w, client, body, timeout = 10_000, more = {}) =>
  client.send({ channel: w.channel, metadata: 'metadata', body: bytes(body), timeout, ...more });

/** Sends probes until every responder has seen one. */
async function responders(w, client, ...inboxes) {
  await until('the responders', async () => {
    const response = await sendRequest(w, client, PROBE, 1000).catch(() => null);
    return response?.executed && inboxes.every((inbox) => inbox.probes > 0);
  });
}

async function answer(w, kind) {
  const client = w.client(kind);
  const inbox = await respond(client, w.channel);
  await responders(w, client, inbox);
  const response = await sendRequest(w, client, 'body');
  same([response.executed, response.error], [true, '']);
  if (kind === 'QueriesClient') same([text(response.body), response.metadata], ['answer to body', 'metadata']);
  await inbox.has('body');
  const [request] = inbox.received;
  same([request.metadata, request.channel], ['metadata', w.channel]);
  check(request.id, request);
}

async function error(w, kind) {
  const client = w.client(kind);
  await responders(w, client, await respond(client, w.channel));
  const response = await sendRequest(w, client, 'fail');
  same([response.executed, response.error], [false, 'it failed']);
}

async function timeout(w, kind) {
  const started = Date.now();
  const error = await sendRequest(w, w.client(kind), 'body', 1000).then(() => null, (error) => error);
  check(error?.message.includes('Error 301'), String(error));
  const took = Date.now() - started;
  check(took > 950 && took < 10_000, `after ${took} ms`);
}

async function groups(w, kind) {
  const client = w.client(kind);
  const [one, two] = [await respond(client, w.channel, 'group'), await respond(client, w.channel, 'group')];
  await responders(w, client, one, two);
  for (const body of texts(1, 60)) check((await sendRequest(w, client, body)).executed, body);
  await expectShared(texts(1, 60), one, two);
}

async function wildcards(w, kind) {
  const client = w.client(kind);
  const inbox = await respond(client, w.channel + '.*');
  w.channel += '.a';
  await responders(w, client, inbox);
  check((await sendRequest(w, client, 'body')).executed, 'not executed');
  await inbox.has('body');
  same(inbox.received[0].channel, w.channel);
}

async function concurrent(w, kind) {
  const client = w.client(kind);
  const inbox = await respond(client, w.channel);
  await responders(w, client, inbox);
  const responses = await Promise.all(texts(1, 50).map((body) => sendRequest(w, client, body)));
  check(responses.every((response) => response.executed), responses);
  await expectShared(texts(1, 50), inbox);
}

async function duplicateIds(w, kind) {
  const inboxes = [await respond(w.client(kind), w.channel), await respond(w.client(kind), w.channel)];
  const sender = w.client(kind);
  await responders(w, sender, ...inboxes);
  for (const body of texts(1, 20)) check((await sendRequest(w, sender, body)).executed, body);
  for (const inbox of inboxes) await expectShared(texts(1, 20), inbox);
}

async function reconnect(w, kind, how) {
  const [client, sender] = [w.client(kind), w.client(kind, 'sender')];
  const inbox = await respond(client, w.channel);
  await responders(w, sender, inbox);
  await outage(w, how, sender, inbox, async () => {
    await responders(w, sender, inbox);
    check((await sendRequest(w, sender, 'body')).executed, 'not executed');
    await inbox.has('body');
  });
}

async function queryLarge(w) {
  const client = w.client('QueriesClient');
  const inbox = await respond(client, w.channel);
  await responders(w, client, inbox);
  const response = await sendRequest(w, client, LARGE);
  check(text(response.body) === 'answer to ' + LARGE, 'the response body changed');
  await until('the query', () => inbox.received.length > 0);
  check(inbox.bodies()[0] === LARGE, 'the body changed');
}

async function queryCache(w) {
  const client = w.client('QueriesClient');
  const inbox = await respond(client, w.channel);
  await responders(w, client, inbox);
  // The SDK does not expose the cache-hit flag, so count the queries that reach the responder.
  const fromCache = { cacheKey: 'key', cacheTTL: 2 };
  for (let time = 0; time < 3; time++) {
    same(text((await sendRequest(w, client, 'body', 10_000, fromCache)).body), 'answer to body');
  }
  await inbox.has('body');
  await sleep(2100);
  same(text((await sendRequest(w, client, 'body', 10_000, fromCache)).body), 'answer to body');
  await inbox.has('body', 'body');
}

/** Returns the scenarios that commands and queries share. */
const requests = (name, kind) => ({
  [`${name}_answer`]: (w) => answer(w, kind),
  [`${name}_error`]: (w) => error(w, kind),
  [`${name}_timeout`]: (w) => timeout(w, kind),
  [`${name}_groups`]: (w) => groups(w, kind),
  [`${name}_wildcards`]: (w) => wildcards(w, kind),
  [`${name}_concurrent`]: (w) => concurrent(w, kind),
  [`${name}_duplicate_ids`]: (w) => duplicateIds(w, kind),
  [`${name}_reconnect`]: (w) => reconnect(w, kind, 'kill'),
  [`${name}_restart`]: (w) => reconnect(w, kind, 'stop'),
});

module.exports = {
  events_send: eventsSend,
  events_stream: eventsStream,
  events_fan_out: eventsFanOut,
  events_groups: eventsGroups,
  events_group_left: eventsGroupLeft,
  events_wildcards: eventsWildcards,
  events_duplicate_ids: eventsDuplicateIds,
  events_large: eventsLarge,
  events_reconnect: (w) => eventsReconnect(w, 'kill'),
  events_restart: (w) => eventsReconnect(w, 'stop'),
  store_send: storeSend,
  store_stream: storeStream,
  store_new_only: storeNewOnly,
  store_first: (w) => storeFrom(w, 1, EventStoreType.StartFromFirst),
  store_last: (w) => storeFrom(w, 10, EventStoreType.StartFromLast),
  store_sequence: (w) => storeFrom(w, 4, EventStoreType.StartAtSequence, 4),
  store_sequence_ahead: storeSequenceAhead,
  store_gaps: storeGaps,
  store_time: storeTime,
  store_delta: storeDelta,
  store_groups: storeGroups,
  store_resume: storeResume,
  store_duplicate_ids: storeDuplicateIds,
  store_large: storeLarge,
  store_wildcards: storeWildcards,
  store_reconnect: (w) => storeReconnect(w, 'kill'),
  store_restart: (w) => storeReconnect(w, 'stop'),
  ...requests('command', 'CommandsClient'),
  ...requests('query', 'QueriesClient'),
  query_cache: queryCache,
  query_large: queryLarge,
};
