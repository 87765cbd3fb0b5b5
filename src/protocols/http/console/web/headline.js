// How everything is, in one sentence. The first page begins with it; all other pages and the title of the tab repeat it.

import { contact } from './api.js';
import { may } from './rights.js';
import { text } from './text.js';

const words = text.overview;
const OLD_MS = 5_000;

/** Returns whether a finding of the checkup says that the cluster accepts no writes. */
export const isRefusal = ({ code }) => code === 'no_writes';

/** Returns whether the cluster accepts writes, if that is known. Both answers say it, and the later one counts. */
export const acceptsWrites = (cluster, checkup) =>
  checkup?.value?.at > (cluster?.value?.at ?? 0) ? !checkup.value.findings.some(isRefusal) : cluster?.value?.accepts_writes;

/** Says how the services are: `{mark, what, since}`. */
function fleet({ value, error } = {}, me) {
  if (!value) return error ? { mark: 'unknown', what: words.unknown } : { what: words.asking };
  const { services, troubled, down } = value.totals;
  // The node lists an open incident without services if it lacks the incident's history.
  if (!troubled && value.incidents.some(({ service_count }) => service_count === 0)) return { mark: 'warn', what: words.unknown };
  if (!services) return { mark: 'off', what: may(me, 'read') ? words.none : words.noneSeen };
  if (!troubled) return { mark: 'good', what: words.fine(services) };
  const what = down ? `${words.down(down)}${troubled > down ? words.alsoDegraded(troubled - down) : ''}` : words.degraded(troubled);
  // If somebody takes care of the gravest incident, a smaller one comes first.
  const [gravest] = [...value.incidents].sort((a, b) => b.down - a.down);
  return { mark: down ? 'bad' : 'warn', what, since: gravest?.from_ms };
}

/** Returns the headline, `{mark, what, since}`, from the parts `cluster`, `incidents`, `nodes` and `checkup` as far as they are known. If the
 * registry itself is the problem, `known` is what was last known of the services. */
export function headline({ cluster, incidents, nodes, checkup }, me) {
  const services = fleet(incidents, me);
  if (contact.failing) return { mark: 'bad', what: text.status.noContact, known: services };
  // A stuck node cannot speak for the cluster, which may be accepting writes through the other nodes.
  if (cluster?.value?.obstacle?.includes(' is stuck ')) return { mark: 'bad', what: words.stuck([cluster.value.node]), known: services };
  if (acceptsWrites(cluster, checkup) === false) return { mark: 'bad', what: words.noWrites, known: services };
  // Without a majority, the answer about the cluster takes seconds.
  if (contact.isStale || contact.ageMs > OLD_MS) return { mark: 'warn', what: words.alone, known: services };
  const stuck = (nodes?.value?.nodes ?? []).filter(({ stuck }) => stuck).map(({ node }) => node);
  if (stuck.length && !['bad', 'warn'].includes(services.mark)) return { mark: 'warn', what: words.stuck(stuck) };
  const silent = (nodes?.value?.nodes ?? []).filter(({ problem, catching_up }) => problem && !catching_up).map(({ node }) => node);
  if (!silent.length) return services;
  const isTrouble = ['bad', 'warn'].includes(services.mark);
  return isTrouble ? { ...services, what: `${services.what}; ${words.silent(silent)}` } : { mark: 'warn', what: words.silent(silent, true) };
}
