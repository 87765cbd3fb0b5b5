// All texts of the console. A translation replaces this file. Texts with values are functions.

import { displayPath } from './stored-keys.js';

const numbers = new Intl.NumberFormat('en');
export const number = (value) => numbers.format(value);

/** Returns `1 instance` or `3 instances`. */
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;

const units = [
  [86_400_000, 'd'],
  [3_600_000, 'h'],
  [60_000, 'min'],
  [1_000, 's'],
];

/** Returns a duration as people say it: `12 min`. */
export function duration(ms, round = Math.floor) {
  const [size, unit] = units.find(([size]) => ms >= size) ?? [1_000, 's'];
  return ms < 1_000 ? `${(Math.max(ms, 0) / 1_000).toFixed(1)} s` : `${round(ms / size)} ${unit}`;
}

export function bytes(value) {
  const powers = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), powers.length - 1);
  const scaled = value / 1024 ** power;
  return `${scaled < 10 && power > 0 ? scaled.toFixed(1) : Math.round(scaled)} ${powers[power]}`;
}

const NAME_CHARS_MAX = 80;

/** Leaves out the middle of a very long name, because similar names usually differ at one end. */
export function shorten(name, length = NAME_CHARS_MAX) {
  const chars = name?.length > length ? [...name] : [];
  if (chars.length <= length) return name;
  return `${chars.slice(0, length / 2).join('')}…${chars.slice(1 - length / 2).join('')}`;
}

const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc]/;

/** Keeps the direction of a user's text from changing the order of what is beside it. */
const isolated = (name) => (RIGHT_TO_LEFT.test(name) ? `\u2068${name}\u2069` : name);

/** Prepares a name that a user has chosen for use in a sentence. */
export const own = (name) => isolated(shorten(name));

/** Prepares a path for use in a sentence. A key appears under its own name. */
export const pathText = (path) => own(displayPath(path));

/** Returns `a`, `a and b`, or `a, b and 3 more`. `all` is their number if the names are only the first of them. */
export function listed(names, all = names.length, shown = 2) {
  const first = names.slice(0, all <= shown + 1 ? all : shown).map(own);
  const rest = all - first.length;
  if (rest) return `${first.join(', ')} and ${number(rest)} more`;
  return first.length > 1 ? `${first.slice(0, -1).join(', ')} and ${first.at(-1)}` : (first[0] ?? '');
}

/** Returns a name of a znode with its escapes resolved, where it has valid ones. */
export function decoded(name) {
  try {
    return decodeURIComponent(name);
  } catch {
    return name;
  }
}

/** Returns `web 10.0.0.5:80` for the path of that registration. */
export const instanceAt = (path) => /^\/services\/([^/]+)\/providers\/([^/]+)$/.exec(path)?.slice(1).join(' ') ?? pathText(path);

/** Returns the name of a client without the scheme by which it has proved it. */
export const plainName = (name) => name.replace(/^(sasl|digest|ip):/, '');

const instances = (value) => count(value, 'instance');
/** Returns `web-1 is` or `2 instances are`. */
const are = (target, [one, many] = ['is', 'are']) => `${target} ${/^[\d,]+ instances$/.test(target) ? many : one}`;
const services = (value) => count(value, 'service');

/** Returns the path of the instance that a line of the audit is about, or the address that it blocks; undefined if it is about something else. */
export const concerned = ({ op, path }) =>
  op === 'deregister' ? decoded(path) : /^\/roost\/(?:drains|tombstones)\/(.+)$/.exec(path)?.slice(1).map(decoded)[0].replace(/^path=|^ip=([^@]*)@.*/, '$1');

const MEMBER_CHANGES = {
  init: () => 'created the cluster',
  init_from_backup: () => 'created the cluster from a backup',
  add_member: (node) => `added node ${node} as a learner`,
  promote_member: (node) => `made node ${node} a voter`,
  demote_member: (node) => `made node ${node} a learner`,
  set_addresses: (node) => `changed the addresses of node ${node}`,
  remove_member: (node) => `removed node ${node} from the cluster`,
  transfer_leadership: (node) => `made node ${node} the leader`,
};

/** Names instances by their paths, in a sentence. */
function several(paths) {
  const all = paths.map((path) => /^\/services\/([^/]+)\/providers\/([^/]+)$/.exec(path) ?? [displayPath(path), displayPath(path), '']);
  if (all.length === 1) return all[0][2] ? `${own(all[0][1])} instance ${own(all[0][2])}` : own(all[0][0]);
  const hosts = new Set(all.map(([, , id]) => id.replace(/:\d+$/, '')));
  return `${instances(all.length)} ${hosts.size === 1 && !hosts.has('') ? `on ${[...hosts][0]}` : `of ${listed([...new Set(all.map(([, service]) => service))])}`}`;
}

/** Says which instances a policy is about, in a sentence. */
function aimOf({ pattern, ip, instance, selector }) {
  const place = /^\/services\/([^/]+)\/providers\/(.+)$/.exec(pattern ?? '') ?? /^service:([^*]+)$/.exec(pattern ?? '');
  const [, service, id] = place ?? [];
  const inService = service ? ` of ${own(service)}` : pattern && pattern !== '/**' ? ` in ${pathText(pattern)}` : '';
  if (ip) return `all instances${inService} on ${ip}`;
  if (instance) return service ? `${own(service)} instance ${instance}` : `${instance}${inService}`;
  if (selector) return `instances${inService} with ${Object.entries(selector).map((pair) => pair.join('=')).join(', ')}`;
  if (id && !/[*?]/.test(id)) return `${own(service)} instance ${decoded(id)}`;
  return service ? `all instances${inService}` : `instances matching ${pathText(pattern)}`;
}

/** Says what an override does, in a sentence. */
function overrode(policy) {
  const aim = aimOf(policy);
  const { status, weight, labels } = policy;
  const deeds = [];
  if (status === 'out_of_service') deeds.push(`took ${aim} out of service`);
  else if (status) deeds.push(`set the status of ${aim} to ${status}`);
  if (weight !== undefined) deeds.push(`set the weight${deeds.length ? '' : ` of ${aim}`} to ${weight}`);
  if (labels) deeds.push(`changed the metadata${deeds.length ? '' : ` of ${aim}`}`);
  return deeds.join(' and ');
}

const BEARERS = { user: 'user', group: 'group', x509: 'certificate' };
const bearer = (who) => who.replace(/^(user|group|x509):(.*)$/, (_, kind, name) => `${BEARERS[kind]} ${own(name)}`).replace(/^anyone$/, 'everyone');

/** Says how somebody changed logins, users, tokens and permissions, in a sentence. */
function changedAccess(op, place, name, { may, pattern, to = [], groups = [], user, required }) {
  const isEnd = op === 'delete' || op === 'expire';
  const bearers = listed(to.map(bearer), to.length, 8);
  const sentences = {
    logins: () => (required && !isEnd ? 'made authentication mandatory' : 'allowed anonymous access'),
    users: () => `${isEnd ? 'deleted' : op === 'set' ? 'updated' : 'created'} user ${own(name)}${groups.length && !isEnd ? ` in ${listed(groups.map((group) => bearer(`group:${group}`)))}` : ''}`,
    tokens: () => `${op === 'expire' ? 'expired' : isEnd ? 'revoked' : 'created'} a token for user ${own(user ?? name)}`,
    grants() {
      if (!may) return `changed grant ${own(name)}`;
      if (op === 'set') return `changed the “${may}” grant on ${pathText(pattern)} to ${bearers}`;
      return isEnd ? `revoked “${may}” on ${pathText(pattern)} from ${bearers}` : `granted “${may}” on ${pathText(pattern)} to ${bearers}`;
    },
  };
  return sentences[place]?.();
}

const STORES = { consul: 'Consul', etcd: 'etcd', nacos: 'Nacos' };

export const text = {
  product: 'roost',
  pages: {
    overview: 'Overview',
    services: 'Services',
    configuration: 'Configuration',
    changes: 'Changes',
    nodes: 'Nodes',
    tree: 'Tree',
    policies: 'Policies',
    audit: 'Audit',
  },
  open: (page) => `open ${text.pages[page]}`,
  skip: 'Skip to content',
  // Names of groups of links, for screen readers.
  navigation: { console: 'Main navigation', list: 'Pagination', tabs: 'Views', choice: 'Show' },
  // What is left of a time is rounded: of 3 hours, 2 h 59 min are left after a moment.
  ago: (ms) => (ms < -1_000 ? `in ${duration(-ms, Math.round)}` : `${duration(ms)} ago`),
  loading: 'Loading…',
  noAnswer: 'Request failed.',
  manual: 'Manual',
  notPermitted: 'Permission denied.',
  partly: 'Only data that you have permission to read is shown.',
  unreachable: 'the node cannot be reached',
  tooSlow: 'the node did not respond within 10 s',
  outcomeUnknown: (cause) => `${cause}, so it is unknown whether the request took effect`,
  noPage: 'Page not found',
  older: 'Older',
  first: 'First page',
  pageOf: (from, to, all) => `${number(from)}–${number(to)} of ${number(all)}`,
  previous: 'Previous',
  next: 'Next',
  close: 'Close',
  cancel: 'Cancel',

  status: {
    fresh: (node, age) => `Node ${node} · ${age} ago`,
    stale: (node, age) => `Node ${node} · stale${age ? `, ${age} ago` : ''}`,
    silent: (age) => `No response for ${age}`,
    lost: 'Showing the last known state. Retrying…',
    noContact: 'This node is not responding',
    elsewhere: 'Try another node:',
    outdated: 'The data on this node may be stale.',
    zone: 'Time zone',
    zones: { local: 'Local time', utc: 'UTC' },
  },

  search: {
    label: 'Search services, addresses, keys',
    nothing: 'No results.',
    service: 'service',
    instance: 'instance',
    page: 'page',
    session: 'session',
    path: 'znode',
    key: 'key',
    instances: 'instances',
    action: 'action',
    onHost: (host) => `All instances on ${host}`,
    all: (words) => `All instances matching ${own(words)}`,
  },

  keys: {
    title: 'Keyboard shortcuts',
    list: [
      ['/ or Ctrl+K', 'Search'],
      ['j, k', 'Move to the next or previous row'],
      ['Enter', 'Open the row'],
      ['x', 'Select the row'],
      ['g, then o s k c n t p a', 'Go to Overview, Services, Configuration, Changes, Nodes, Tree, Policies or Audit'],
      ['?', 'Show this list'],
    ],
    on: 'Enable keyboard shortcuts',
  },

  login: {
    title: 'Log in',
    why: 'This cluster requires authentication.',
    name: 'Username',
    password: 'Password',
    token: 'Or use a token',
    send: 'Log in',
    out: 'Log out',
    failed: (why) => `Login failed: ${why}`,
    kept: 'You stay logged in until you close the last console tab.',
  },

  condition: {
    down: 'down',
    degraded: 'degraded',
    ok: 'ok',
    empty: 'empty',
  },
  trouble({ providers, lost, suspect, unhealthy, failed, warning, removed, condition }, ago) {
    const parts = [];
    if (lost) parts.push(`${instances(lost)} lost${ago ? `${lost === 1 ? '' : ', most recently'} ${ago}` : ''}`);
    if (removed && !providers) parts.push(`${number(removed)} removed by an operator`);
    if (condition === 'down' && providers && !unhealthy && !suspect && !failed) parts.push('no instance is receiving traffic');
    if (suspect) parts.push(`${number(suspect)} suspect (no heartbeats, kept by removal protection)`);
    if (unhealthy) parts.push(`${instances(unhealthy)} failing health checks`);
    if (warning) parts.push(`${instances(warning)} with a warning from a health check`);
    if (failed) parts.push(`${number(failed)} self-reported as out of service`);
    return parts.join('; ') || (providers ? '' : 'no instances');
  },

  overview: {
    asking: 'Checking services…',
    unknown: 'Service health is unknown',
    noWrites: 'The cluster is not accepting writes',
    stuck: (nodes) => (nodes.length === 1 ? `Node ${nodes[0]} is stuck` : `Nodes ${nodes.join(', ')} are stuck`),
    alone: 'This node cannot reach a quorum',
    down: (value) => `${services(value)} ${value === 1 ? 'is' : 'are'} down`,
    degraded: (value) => `${services(value)} ${value === 1 ? 'is' : 'are'} degraded`,
    alsoDegraded: (value) => `, ${number(value)} degraded`,
    since: (time) => `since ${time}`,
    silent: (nodes, isFirst) => `${isFirst ? 'N' : 'n'}ode${nodes.length > 1 ? 's' : ''} ${listed(nodes.map(String))} ${nodes.length > 1 ? 'are' : 'is'} not responding`,
    fine: (value) => (value === 1 ? '1 service is healthy' : `All ${services(value)} are healthy`),
    none: 'No services are registered yet',
    noneSeen: 'No services are visible with your permissions',
    firstService: 'Run this command to register an instance. The instance stays registered until you stop the command.',
    lastKnown: 'Last known state:',
    writes: 'The cluster is accepting writes.',
    leader: (leader) => (leader ? `Node ${leader} is the leader.` : 'There is no known leader.'),
    answering: (answering, all) => (answering === all ? (all === 1 ? 'It is the only node.' : `All ${all} nodes are reachable.`) : `${answering} of ${all} nodes ${answering === 1 ? 'is' : 'are'} reachable.`),
    problems: 'Cluster health',
    noProblems: 'No problems found.',
    checkedAgo: (ago) => `Checked ${ago}.`,
    checking: 'Checking all nodes…',
    check: 'Check again',
    hour: 'Activity in the last hour',
    then: 'Activity in the selected time range',
    quietHour: 'No activity.',
    quietSpan: 'No activity in this time range.',
    knownSince: (time) => `This node’s history starts at ${time}.`,
    nodes: 'Nodes',
    tiles: {
      services: 'Services',
      instances: 'Instances',
      sessions: 'Sessions',
      writes: 'Writes per second',
    },
    allServices: 'View all',
    allChanges: 'View changes',
    allNodes: 'View details',
    urgency: { critical: 'critical', warning: 'warning', notice: 'notice' },
  },

  span: {
    chart: 'Instance activity over time. Drag to select a time range.',
    only: (from, to) => `Showing ${from} to ${to}.`,
    all: 'Clear time range',
    last: 'Show the last:',
    minutes: (value) => duration(value * 60_000),
    legend: { came: 'Registered or recovered', lost: 'Expired, dead, suspect or unhealthy', left: 'Deregistered or removed' },
    scale: (most, minutes) => `Each bar covers ${duration(minutes * 60_000)}. Tallest bar: ${instances(most)}.`,
  },

  shares: {
    states({ up, suspect, unhealthy, moving, out, lost }) {
      const parts = [
        [up, 'up'],
        [suspect, 'suspect'],
        [unhealthy, 'unhealthy'],
        [moving, 'starting or draining'],
        [out, 'out of service'],
        [lost, 'lost'],
      ];
      return parts.filter(([value]) => value).map(([value, word]) => `${number(value)} ${word}`).join(', ');
    },
    size: (value, percent) => `(${instances(value)}${percent === undefined ? '' : `, ${text.shares.traffic(percent)}`})`,
    traffic: (value) => `${value > 0 && value < 1 ? '<1' : Math.round(value)}% of traffic`,
    more: (value) => `and ${count(value, 'other version')}`,
    versions: 'Versions',
  },

  incidents: {
    title: 'Incidents',
    none: 'No open incidents.',
    noneThen: 'None of the open incidents started in this time range.',
    all: (value) => `View ${services(value)} with problems`,
    down: (value) => `${number(value)} down`,
    affected: 'affected',
    notice: 'notice',
    gone: (value, left) => `(${number(value)} gone, ${left ? number(left) : 'none'} remaining)`,
    of: (value) => `(${instances(value)})`,
    services: 'Affected services',
    hosts: 'Affected hosts',
    advice: 'What to do',
    retiring: 'If a service has been decommissioned',
    aboutRetiring: 'Retire a service only if it was shut down on purpose. Retiring stops the alert, but does not bring the service back.',
    more: (value) => `and ${number(value)} more`,
    acknowledged: (who) => `Acknowledged by ${own(who)}:`,
    before: (time, who, what) => `${time}, ${own(who)} ${what}`,
    callers: (names) => `Called by ${names}.`,
    acknowledge: 'Acknowledge',
    release: 'Remove acknowledgement',
    aboutAcknowledging: 'Let others know that you are working on this incident. They will see your name and your note.',
    aboutReleasing: 'The incident will be shown as unacknowledged again.',
    note: 'Note',
    over: 'This incident is resolved.',
    present: 'Show open incidents',
    ends: (time) => `Expires ${time}.`,
  },

  services: {
    title: 'Services',
    filter: 'Search by name, address, ID or zone=b',
    all: 'All',
    troubled: 'With problems',
    name: 'Service',
    state: 'State',
    instances: 'Instances',
    consumers: 'Registered consumers',
    problems: 'Problems',
    versions: 'Versions',
    grid: 'Each cell counts healthy instances, including those that receive no traffic. “2 of 5” means that the other three are lost, suspect or unhealthy.',
    by: { '': 'List', zone: 'By zone', version: 'By version' },
    noLabel: 'not set',
    none: 'No services are registered. To register your applications, see',
    left: (left, had) => `${number(left)} of ${number(had)}`,
    noneFound: 'No services or instances match your search.',
    noneTroubled: 'No services have problems.',
    matching: (value, lost) => `${count(value, 'matching instance')}${lost ? `, plus ${number(lost)} no longer registered` : ''}`,
    atLeast: 'There are more results. Refine your search to see them.',
    further: (value) => count(value, 'more instance'),
    group: (name) => `All instances ${name.includes('=') ? 'with' : 'on'} ${own(name)}:`,
    wholeValue: 'Bulk actions require an exact value, such as',
  },

  service: {
    summary({ up, all, suspect, unhealthy, draining, out, lost }) {
      const rest = [
        [lost, 'lost'],
        [suspect, 'suspect'],
        [unhealthy, 'unhealthy'],
        [draining, 'draining'],
        [out, 'out of service'],
      ].filter(([value]) => value);
      const tail = rest.map(([value, word]) => `${number(value)} ${word}`).join(', ');
      return all ? `${number(up)} of ${instances(all)} ${up === 1 || all === 1 ? 'is' : 'are'} receiving traffic${tail && ` (${tail})`}.` : 'No instances.';
    },
    subscribers(told, all) {
      if (!all) return 'No subscribers.';
      if (all === 1) return told ? 'The only subscriber is up to date.' : 'The only subscriber has a stale instance list.';
      return told === all
        ? `${all === 2 ? 'Both' : `All ${number(all)}`} subscribers are up to date.`
        : `${number(told)} of ${count(all, 'subscriber')} ${told === 1 ? 'is' : 'are'} up to date.`;
    },
    gone: 'This service does not exist.',
    noInstances: 'No instances are registered. Instances appear here when the application starts and registers them.',
    ended: {
      expired: 'session expired',
      died: 'its port refused connections',
      left: 'deregistered itself',
      removed: 'removed',
    },
    ends: (time) => `ends ${time}`,
    silent: (since, left) => `no heartbeat for ${duration(since)}, expires within ${duration(left)}`,
    tabs: { instances: 'Instances', subscribers: 'Subscribers', history: 'History', json: 'JSON' },
    filter: 'Filter by address, ID or zone=b',
    state: 'State',
    address: 'Address',
    weight: 'Weight',
    metadata: 'Metadata',
    since: 'Registered',
    session: 'Session',
    was: (value) => `(was ${value})`,
    conflicts: 'Address conflicts',
    conflict: (address) => `${address} is registered twice. Consumers see the newer registration:`,
    unparsable: 'Invalid registrations',
    list: 'Subscribed path',
    consumer: 'Consumer',
    client: 'Client',
    runs: 'Application',
    probably: 'probably',
    upto: 'Instance list',
    yes: 'up to date',
    no: 'stale',
    oldSince: (time) => `as of ${time}`,
    stillHas: (ids) => `still includes ${listed(ids)}`,
    stream: 'stream or long poll',
    consumers: 'Registered consumers',
    noSubscribers: 'No clients are subscribed to this service.',
    unknownNodes: (nodes) => `This list may be incomplete. Nodes that did not respond: ${nodes}.`,
    noHistory: 'No activity in this time range.',
    noneFiltered: 'No instances match the filter.',
    selected: (value) => `${number(value)} selected`,
    selectFirst: 'Select instances to see the available actions.',
    select: (id) => `Select ${id}`,
    selectAll: 'Select all',
    permanent: 'none (persistent)',
  },

  instance: {
    title: (service) => `Instance of ${own(service)}`,
    missing: 'This instance is not registered.',
    called: 'This instance is receiving traffic.',
    warned: 'A check reports a warning, so Consul clients that ask only for passing instances do not call this instance. Other consumers still do.',
    suspect: 'Its heartbeats have stopped, but removal protection keeps it listed, so it still receives traffic.',
    weightless: 'This instance receives no traffic, because its weight is 0.',
    notCalled: (status) => `This instance receives no traffic, because it is ${status}.`,
    failing(checks, isLastResort) {
      const names = listed(checks.map((name) => `“${name}”`));
      const what = checks.length > 1 ? `The checks ${names} are` : checks.length ? `The check ${names} is` : 'Its health probe is';
      return `${what} failing${isLastResort ? '. Consumers may still call it, because no instance is healthy.' : ', so consumers avoid this instance.'}`;
    },
    imported: (site) => `This instance runs in site ${own(site)}. To drain or deregister it, use the console of that site.`,

    checks: 'Health checks',
    results: { passing: 'passing', warning: 'warning', critical: 'critical' },
    pending: 'no result yet',
    kinds: { ttl: 'TTL', http: 'HTTP', tcp: 'TCP', grpc: 'gRPC' },
    noChecks: 'This instance has not registered any checks.',
    failingProbes: 'This instance has not registered any checks, but it is failing roost’s own health probes.',
    checkedElsewhere: (site) => `Site ${own(site)} monitors the health of this instance.`,

    overrides: 'Overrides and drains',
    noOverrides: 'No override or drain has changed this instance.',
    notSet: 'not set',

    history: 'Recent history',
    noHistory: 'No activity is on record for the last hour.',
    incompleteHistory: 'Changes to many instances at the same time may be missing here.',
    serviceHistory: 'View the service’s history',
    events: {
      registered: 'Registered',
      left: 'Deregistered',
      expired: 'Expired',
      removed: 'Removed',
      suspect: 'Became suspect',
      unhealthy: 'Became unhealthy',
      died: 'Found dead',
      recovered: 'Recovered',
    },
    happened: ({ what, by }) => `${text.instance.events[what]}${by ? ` by ${plainName(by)}` : ''}`,

    details: 'Details',
    id: 'ID',
    status: 'Status',
    health: 'Health',
    group: 'Group',
    version: 'Version',
    registration: 'Registration',
    listedSince: 'Imported',
    timeout: (ms) => `Timeout: ${duration(ms)}`,
    localSite: (site) => `${own(site)} (this site)`,
    lastContact: 'Last contact:',
  },

  states: {
    healthy: 'healthy',
    up: 'up',
    starting: 'starting',
    draining: 'draining',
    out_of_service: 'out of service',
    suspect: 'suspect',
    unhealthy: 'unhealthy',
    warning: 'warning',
    idle: 'weight 0',
    gone: 'gone',
    expired: 'expired',
    died: 'dead',
    removed: 'removed',
    left: 'deregistered',
  },

  /** Says what happened to instances of a service, or of several with these names. `ago` optionally says when. */
  happened({ what, count, left, by, names }, ago) {
    const were = count === 1 ? 'was' : 'were';
    const deeds = {
      registered: 'registered',
      left: 'deregistered',
      expired: 'expired',
      removed: `${were} removed`,
      suspect: 'became suspect',
      unhealthy: 'became unhealthy',
      died: `${were} found dead`,
      recovered: 'recovered',
    };
    if (names) return `${instances(count)} of ${listed(names)} ${deeds[what]}${what === 'removed' ? ' by an operator' : ''}`;
    const who = by ? ` by ${plainName(by)}` : what === 'removed' ? ' by an operator' : '';
    const rest = ['suspect', 'unhealthy', 'recovered'].includes(what) ? '' : `; ${number(left)} ${what === 'registered' ? 'in total' : left === 1 ? 'remains' : 'remain'}`;
    return `${instances(count)} ${deeds[what]}${ago ? ` ${ago}` : ''}${who}${rest}`;
  },

  /** Says what somebody did, from a line of the audit; undefined for what only prepares something. Several lines say the same of several
   * instances. */
  did(line, ...others) {
    const { op, path, policy } = line;
    const target = () => several([line, ...others].map(concerned));
    if (op === 'deregister') return `removed ${target()}`;
    if (op === 'set_mode') return `switched the cluster to ${policy?.mode ?? 'another'} mode`;
    if (op === 'raise_zxid') return `raised the zxid to ${policy?.to ?? 'that of another registry'}`;
    if (op === 'purge') return `purged past values at ${pathText(path)}`;
    if (op in MEMBER_CHANGES) return MEMBER_CHANGES[op](path.split('server.')[1]);
    if (op === 'set_acl') return `changed the ACL of ${pathText(path)}`;
    const verb = { create: 'created', set: 'updated', delete: 'removed', expire: 'expired' }[op];
    if (verb && !path.startsWith('/roost/')) return `${verb} ${pathText(path)}`;
    const [, record, whose] = /^\/roost\/access\/(\w+)(?:\/(.+))?$/.exec(path) ?? [];
    if (verb && record) return policy && changedAccess(op, record, whose, policy);
    const [, place, name] = /^\/roost\/(policies\/[^/]+|drains|tombstones|acknowledged|retired)\/(.+)$/.exec(path) ?? [];
    if (!verb || !name) return undefined;
    const isStart = op === 'create' || op === 'set';
    if (place === 'acknowledged') return isStart ? 'acknowledged an incident' : 'removed an incident’s acknowledgement';
    if (place === 'retired') return `${isStart ? 'retired' : 'ended the retirement of'} ${own(decoded(name).replace(/^\//, ''))}`;
    if (place === 'drains') return `${isStart ? 'drained' : 'ended the drain of'} ${target()}`;
    if (place === 'tombstones') return `${isStart ? 'blocked' : 'unblocked'} ${target()}`;
    if (place === 'policies/overrides' && policy) return isStart ? overrode(policy) : `ended the override that ${overrode(policy)}`;
    if (place === 'policies/overrides') return `${verb} override ${own(name)}`;
    return `${verb} ${place.split('/')[1]} policy ${own(name)}`;
  },

  changes: {
    title: 'Changes',
    about: 'Changes made by operators and applications, newest first.',
    filter: 'Search by user, service, key, address or reason',
    who: 'Changed by',
    everyone: 'anyone',
    none: 'No changes yet.',
    hiddenPolicies: 'Changes to drains, and to policies that you may not remove, are hidden. To see them, you need the “read” permission on /roost/**.',
    hiddenAccess: 'Only administrators can see changes to users, permissions and authentication settings.',
    noneFound: 'No changes match the filter.',
    because: (reason) => `“${isolated(reason)}”`,
    noReason: '(no reason given)',
    repeats: (value) => `View ${count(value, 'earlier update')}`,
    lasts: (time) => `(expires ${time})`,
    revert: 'Revert…',
    reverted: 'Change reverted.',
    changedSince: (who) => `Cannot revert this change: ${who ? `${who} has made a newer change to the same item` : 'it is no longer in this node’s audit log'}.`,
    isOver: 'Cannot revert this change: the previous setting has expired or is no longer in this node’s audit log.',
    revertTitle: (what) => `Revert: ${what}`,
    revertSend: 'Revert',
    deleted: (path, znodes, some) => `deleted ${pathText(path)}${znodes > 1 ? ` and ${count(znodes - 1, 'znode')} under it` : ''}${some ? ` (${instances(some)})` : ''}`,
    deletedKeys: (path, isFolder, some) => `deleted ${isFolder ? 'keys in ' : ''}${pathText(path)}${some ? ` (${instances(some)})` : ''}`,
    restores: (value, areKeys) => `This will restore ${count(value, areKeys ? 'key' : 'znode')}:`,
    allLines: 'View the audit log, including denied requests',
  },

  sites: {
    title: (own) => `Sites linked with ${own}`,
    site: 'Site',
    state: 'Link',
    states: { linked: 'linked', connecting: 'connecting', unreachable: 'unreachable', unlinking: 'unlinking' },
    age: 'Age of data',
    instances: 'Instances',
    failover: 'Failover',
    more: (value) => `and ${number(value)} more`,
    evacuated: 'evacuated',
    evacuation: (site) => `${site} is evacuated`,
    failoverOnly: 'failover only',
    aboutFailoverOnly: 'All traffic goes to instances in other sites.',
    from: (site) => `in site ${site}`,
  },

  modes: {
    name: (mode) => `The cluster is in ${mode} mode.`,
    strict: 'A timeout always removes an instance, unless a policy says otherwise.',
    protective: 'roost keeps instances that time out together and hides dead ones, unless a policy says otherwise.',
  },

  nodes: {
    title: 'Nodes',
    node: 'Node',
    role: 'Role',
    leads: 'leader',
    voter: 'voter',
    learner: 'learner',
    address: 'HTTP address',
    version: 'Version',
    lag: 'Lag (entries)',
    clock: 'Clock',
    clockAhead: (ms) => (Math.abs(ms) < 500 ? 'in sync' : `${duration(Math.abs(ms))} ${ms > 0 ? 'ahead' : 'behind'}`),
    stalled: 'Stalled (last min)',
    memory: 'Memory',
    disk: 'Free disk',
    files: 'Open files',
    silent: 'unreachable',
    stuck: 'stuck',
    catchingUp: 'catching up',
    brokenLink: 'broken link',
    unknown: 'unknown',
    restart: 'Safe to restart?',
    safe: 'Yes',
    unsafe: 'No',
    reconnect: (value) => `${count(value, 'client')} will reconnect`,
    steps: 'How to do a rolling restart',
    stepList: [
      'Choose a node that is safe to restart. Restart the leader last.',
      'On Kubernetes, delete its pod. Otherwise, run this on its machine:',
      'Wait until this page shows that the next node is safe to restart, then repeat.',
    ],
    command: 'systemctl restart roost',
    charts: (node) => `Node ${node} in the last hour`,
    chart: {
      writes: 'Writes per second',
      roost_ephemerals: 'Ephemeral znodes',
      roost_sessions: 'Sessions',
      process_resident_memory_bytes: 'Memory',
      process_open_fds: 'Open files',
      roost_log_commit_recent_seconds: 'Disk commit latency',
    },
    collecting: 'The charts appear once the node has collected a few samples.',
  },

  heaviestClients: {
    title: 'Heaviest clients in the last 10 s',
    client: 'Client',
    work: 'Work',
    requests: 'Requests',
    waits: 'Waits',
    bytes: 'Traffic',
    stored: 'Stored',
    sessions: 'Sessions',
    watches: 'Watches',
    paths: 'Most used paths',
    /** @param {number[]} nodes */
    missing: (nodes) => `No figures from ${nodes.length > 1 ? 'nodes' : 'node'} ${nodes.join(', ')}.`,
  },

  session: {
    title: (id) => `Session ${id}`,
    address: (address) => `Its client connected from ${address}.`,
    timeout: (ms) => `This session expires after ${duration(ms)} without a heartbeat.`,
    holds: (value) => `It owns ${count(value, 'ephemeral znode')}:`,
    holdsNone: 'It owns no ephemeral znodes that are visible to you.',
    ended: 'This session has expired or was closed.',
  },

  value: {
    empty: 'Empty (0 bytes).',
    cut: (shown, all) => `Showing the first ${bytes(shown)} of ${bytes(all)}.`,
    download: 'Download',
    as: { text: 'Text', json: 'JSON', hex: 'Hex' },
  },

  diff: {
    title: 'Differences',
    none: 'No changes.',
    binary: (before, after) => `Binary data: ${[before, after].map((size) => (size === undefined ? 'no value' : bytes(size))).join(' → ')}.`,
    endings: { '\n': 'LF', '\r\n': 'CRLF', '\r': 'CR', '': 'no final newline' },
    more: (value) => `${count(value, 'more line is', 'more lines are')} not shown.`,
  },

  configuration: {
    stores: STORES,
    allStores: 'All',
    inStore: (store, namespace) => `${STORES[store] ?? store ?? ''}${namespace ? `, namespace ${own(namespace)}` : ''}`,
    search: 'Search keys and values',
    none: 'There are no Consul keys, etcd keys or Nacos entries yet.',
    noMatch: 'No keys match.',
    noMatchYet: 'No match so far. Go to the next page to search further.',
    allKeys: 'All keys',
    folders: 'Folders',
    folderSize: (value) => count(value, 'key'),
    key: 'Key',
    store: 'Store',
    namespace: 'Namespace',
    prefix: 'Prefix',
    value: 'Value',
    file: 'File',
    size: 'Size',
    modified: 'Modified',
    revision: 'Revision',
    flags: 'Flags',
    format: 'Format',
    znode: 'Znode',
    toTree: 'View its ACL and stat',
    details: 'Details',
    reason: 'Reason (optional)',
    missing: 'This key does not exist.',
    binary: 'This value is binary. To change it, upload a file.',

    lock: 'Lock',
    held: { consul: 'locked', etcd: 'leased' },
    notHeld: 'No lease or session holds this key.',
    leased: 'This key is not a lock, but it expires with the lease',
    holds: 'Locked',
    waits: 'Waiting for the lock',
    holder: { consul: 'Held by session', etcd: 'Held by lease' },
    holderDetails: (name, host) => [name && `(${own(name)})`, host && `on ${own(host)}`].filter(Boolean).join(' '),
    waiting: (value) => `${count(value, 'client is', 'clients are')} waiting.`,
    watchers: 'Watchers',
    watchedBy: (value, more) => (value ? `${more ? 'More than ' : ''}${count(value, 'client is', 'clients are')} watching this key.` : 'No client is watching this key.'),

    versions: 'Recent versions',
    noVersions: 'No changes are on record. The record starts',
    leasedVersions: 'Changes to a key with a lease are not recorded.',
    edits: { create: 'Created by', set: 'Changed by', delete: 'Deleted by' },
    earlier: 'Earlier version',
    current: 'current',
    showChanges: 'Changes',

    create: 'Create key…',
    createTitle: 'Create a key',
    createSend: 'Create',
    nacosKey: 'A Nacos key is GROUP/DATA_ID, such as DEFAULT_GROUP/app.yaml.',
    edit: 'Edit…',
    editTitle: (key) => `Edit ${own(key)}`,
    upload: 'Upload…',
    uploadTitle: (key) => `Upload a value for ${own(key)}`,
    restore: 'Restore…',
    restoreTitle: (key) => `Restore a version of ${own(key)}`,
    restoreSend: 'Restore',
    save: 'Save',
    saved: (key) => `${own(key)} was saved.`,
    checkAs: 'Check as',
    formats: { auto: 'Detect from the key', text: 'Plain text', json: 'JSON', yaml: 'YAML' },
    valid: (format) => `Valid ${format}`,
    invalid: (format, reason) => `This is not valid ${format}: ${reason}. Fix it, or check it as plain text`,
    yourChange: 'Your change',
    yourOverwrite: 'What saving would change in their version',
    changedMeanwhile: 'Someone else has changed this key since you opened it:',
    deletedMeanwhile: 'Someone else has deleted this key since you opened it.',
    overwrite: 'overwrite',
    typeToConfirm: (word) => `To confirm, type: ${isolated(word)}`,
    staysHeld: 'The key stays attached to its lease or session, whose owner may rely on its value.',

    delete: 'Delete…',
    deleteTitle: (key) => `Delete ${own(key)}`,
    deleteAbout: 'Clients that depend on this key may fail.',
    deleteHeld: 'A lease or session holds this key. If it is a lock, a second client can acquire it while the holder is still working.',
    force: 'delete',
    deleteSend: 'Delete',
    changedBeforeDelete: 'The key was modified after you opened this dialog. Close the dialog, review the current value and try again.',
    deleted: (key) => `${own(key)} was deleted.`,
    deletePrefix: 'Delete prefix…',
    deletePrefixTitle: 'Delete all keys with a prefix',
    prefixAbout: 'A prefix is plain text: “app” also matches “apple”, while “app/” does not.',
    willDelete: (value) => (value ? `This will delete ${count(value, 'key')}:` : 'No keys have this prefix.'),
    andMore: (value) => `and ${number(value)} more.`,
    someHeld: (value) => `Leases or sessions hold ${number(value)} of them. Deleting a lock lets a second client acquire it.`,
    deletedMany: (value) => `${count(value, 'key was', 'keys were')} deleted.`,
  },

  tree: {
    path: 'Znode path',
    go: 'Go',
    search: 'Search this subtree by path or data',
    found: 'Search results',
    children: (value) => count(value, 'child', 'children'),
    unnamed: '(empty name)',
    ephemeral: 'ephemeral',
    from: 'Start after name…',
    data: 'Data',
    noData: 'No data.',
    stat: 'Stat',
    acl: 'Access control list (ACL)',
    perms: { c: 'create children', d: 'delete children', r: 'read', w: 'write', a: 'administer' },
    watchers: 'Watches',
    noWatchers: 'No clients are watching this znode.',
    watchData: (value) => `${count(value, 'client')} watching its data`,
    watchChildren: (value) => `${count(value, 'client')} watching its children`,
    edit: 'Edit…',
    create: 'Create child…',
    delete: 'Delete…',
    name: 'Name',
    storesKeys: (store) => `These znodes store ${STORES[store]} keys, so they cannot be edited here.`,
    toConfiguration: 'Open in Configuration',
    notAKey: (store) => `${STORES[store]} clients would not see this znode. Create a key on the Configuration page instead`,
    binary: 'This znode contains binary data, which cannot be edited in the console.',
    stats: {
      version: 'Data version',
      ctime_ms: 'Created',
      mtime_ms: 'Modified',
      ephemeral_owner: 'Session',
      data_length: 'Size',
      num_children: 'Children',
      czxid: 'Created at zxid',
      mzxid: 'Modified at zxid',
      pzxid: 'Children modified at zxid',
      cversion: 'Children version',
      aversion: 'ACL version',
    },
  },

  policies: {
    title: 'Policies',
    kind: 'Kind',
    name: 'Name',
    pattern: 'Applies to',
    effect: 'Effect',
    reason: 'Reason',
    ends: 'Expires',
    never: 'never',
    builtIn: (value) => count(value, 'built-in policy', 'built-in policies'),
    off: 'off',
    observe: 'observe only',
    add: 'Set policy…',
    none: 'No custom policies are set. The built-in policies apply.',
    noneAtAll: 'No policies are set.',
    hidden: (value) => `${count(value, 'policy is', 'policies are')} hidden by your permissions.`,
    json: 'Fields (JSON)',
    fields: 'The manual describes the fields for each kind of policy:',
  },

  audit: {
    title: 'Audit log',
    about: (node) => `Administrative changes and denied requests, as recorded by node ${node}.`,
    filter: 'Search by path, key, user or reason',
    time: 'Time',
    who: 'User',
    what: 'Operation',
    path: 'Path or key',
    result: 'Result',
    why: 'Reason',
    people: 'Operators and applications',
    all: 'All entries',
    none: 'No changes or denied requests have been recorded.',
    noneFound: 'No entries match your search.',
    registry: 'roost',
  },

  actions: {
    notAllowed: (right, path) => `Requires the “${right}” permission on ${path === '/' ? 'the whole cluster (/)' : pathText(path)}.`,
    reason: 'Reason',
    reasonHint: 'Recorded in the audit log',
    lasts: 'Expires after',
    deadline: 'Deregister after',
    block: 'Block re-registration for',
    durations: [
      [0, 'not set'],
      [60, '1 minute'],
      [600, '10 minutes'],
      [3_600, '1 hour'],
      [14_400, '4 hours'],
      [86_400, '1 day'],
      [604_800, '7 days'],
    ],
    checking: 'Previewing the change…',
    unsaved: 'Discard your unsaved changes?',
    keepEditing: 'Keep editing',
    discard: 'Discard',
    undo: 'Undo',
    undone: 'Change undone.',
    done: 'Done.',
    failed: (why) => `Failed: ${why}`,
    partly: (done, all, why) => `Only ${done} of ${all} succeeded: ${why}`,
    typeName: (name) => `To confirm, type the service name: ${name}`,
    unserved: (names) => `This will leave ${listed(names, names.length, 8)} with no instances that receive traffic.`,
    out: {
      button: 'Take out of service…',
      title: (target) => `Take ${target} out of service`,
      about: 'Consumers stop sending requests to an instance that is out of service. The instance stays registered, and returns to service when this override expires.',
      send: 'Take out of service',
      done: (target) => `${are(target)} out of service.`,
    },
    weight: {
      button: 'Set weight…',
      title: (target) => `Set the weight of ${target}`,
      about: 'The weight determines an instance’s share of traffic. The default is 100, and 0 means no traffic. The original weight is restored when this override expires.',
      value: 'Weight',
      send: 'Set weight',
      done: (target, weight) => `${are(target, ['now has', 'now have'])} weight ${weight}.`,
    },
    drain: {
      button: 'Drain…',
      title: (target) => `Drain ${target}`,
      about:
        'Consumers stop sending requests to a draining instance, and roost deregisters it at the deadline. You can cancel the drain until then.',
      send: 'Drain',
      done: (target) => `${are(target)} draining.`,
    },
    endDrain: {
      button: 'Cancel drain…',
      title: (target) => `Cancel the drain of ${target}`,
      about: 'Traffic resumes within a second.',
      send: 'Stop draining',
      done: (target) => `${are(target)} no longer draining.`,
    },
    deregister: {
      button: 'Deregister…',
      title: (target) => `Deregister ${target}`,
      about: 'Deregistration takes effect immediately. Most applications will register again unless you block re-registration.',
      send: 'Deregister',
      done: (target) => `${are(target, ['was', 'were'])} deregistered.`,
    },
    confirm: {
      button: 'Confirm as dead…',
      title: (target) => `Confirm ${target} as dead`,
      about: 'Removal protection keeps suspect instances registered because they may still be running. If you know that they have stopped, confirm this to expire their sessions. This cannot be undone: any application that is still running will have to register again.',
      tied: (nodes) => `${text.overview.silent(nodes, true)}. Applications that cannot fail over to another node may still be running, even though their heartbeats have stopped. Bring the ${nodes.length > 1 ? 'nodes' : 'node'} back first.`,
      send: 'Confirm',
      done: (ended, all) => `Expired ${number(ended)} of ${count(all, 'suspect session')}.${ended < all ? ' The rest have resumed sending heartbeats.' : ''}`,
    },
    policy: {
      title: 'Set a policy',
      send: 'Set policy',
      done: (name) => `Policy ${name} was saved.`,
    },
    endOverride: {
      button: 'Remove override…',
      title: (name) => `Remove override ${own(name)}`,
      about: 'Consumers will see the original values again within a second.',
      send: 'Remove override',
      done: (name) => `Override ${own(name)} was removed.`,
      affects: (value) => `This override applies to ${instances(value)}.`,
    },
    removePolicy: {
      button: 'Remove…',
      title: (name) => `Remove policy ${name}`,
      send: 'Remove',
      done: (name) => `Policy ${name} was removed.`,
    },
    znode: {
      edit: (path) => `Edit ${pathText(path)}`,
      create: (path) => `Create a child of ${pathText(path)}`,
      delete: (path) => `Delete ${pathText(path)}`,
      deleteAbout: 'Clients that depend on this znode may fail.',
      changed: 'The znode was modified after you opened this dialog. Close the dialog, review the current data and try again.',
      save: 'Save',
      createSend: 'Create',
      deleteSend: 'Delete',
      saved: (path) => `${pathText(path)} was saved.`,
      created: (path) => `${pathText(path)} was created.`,
      deleted: (path) => `${pathText(path)} was deleted.`,
      loses: (service, ids) => `This will remove ${ids.join(', ') || 'instances'} from ${service}.`,
    },
    affects: (value, all) => `This will affect ${number(value)} of ${instances(all)}.`,
    remain: (value) => `${instances(Math.max(value, 0))} will remain.`,
    changes: (value) => `This will affect ${instances(value)}:`,
    noEffect: 'This currently has no effect on any instance.',
    incomplete: 'This list may be incomplete, because it leaves out instances that you may not read.',
    wildcardPath: 'An override would also affect other services, because this service has * in its path. Drain the instances instead.',
    refused: (value, why) => `${instances(value)} will be skipped: ${why}`,
    matches: (value) => `The pattern matches ${count(value, 'znode')}.`,
    targets: instances,
  },
};
