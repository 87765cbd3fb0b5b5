// A shop as an example for pictures of the web console: services that registered through several protocols, and some trouble.

const SERVICES = {
  storefront: [12, { team: 'web' }],
  cart: [5, { team: 'web' }],
  checkout: [4, { team: 'orders' }],
  orders: [6, { team: 'orders' }],
  accounts: [4, { team: 'users' }],
  images: [3, { team: 'web' }],
};

/** Opens the shop on a cluster: `http`, `consul` and `eureka` are addresses of a node, `superuser` is `name:password`. */
export async function openShop({ http, consul, eureka, superuser }) {
  async function ask(method, url, body, headers = {}) {
    const json = { 'Content-Type': 'application/json', ...headers };
    const answer = await fetch(`http://${url}`, { method, headers: json, body: body && JSON.stringify(body) });
    const text = await answer.text();
    if (!answer.ok) throw new Error(`${method} ${url}: ${answer.status} ${text}`);
    return text.startsWith('{') ? JSON.parse(text) : text;
  }
  const login = (user) => ({ Authorization: `Basic ${btoa(user)}` });
  const open = (timeout_ms) => ask('POST', `${http}/v1/sessions`, { timeout_ms });
  const register = (token, service, host, port, metadata) =>
    ask('POST', `${http}/v1/services/${service}/providers`, { host, port, metadata }, { 'Roost-Session': token });

  const sessions = [];
  let net = 1;
  for (const [service, [count, metadata]] of Object.entries(SERVICES)) {
    for (let n = 1; n <= count; n++) {
      const session = await open(30_000);
      sessions.push(session);
      const more = { ...metadata, zone: 'abc'[n % 3], version: n < 3 ? '2.15.0' : '2.14.3' };
      await register(session.token, service, `10.0.${net}.${n}`, 8080, more);
    }
    net += 1;
  }
  const renew = async ({ session, token }) =>
    ask('PUT', `${http}/v1/sessions/${session}`, undefined, { 'Roost-Session': token }).catch(() => undefined);
  const timer = setInterval(() => sessions.forEach(renew), 8_000);

  // Other protocols.
  for (const n of [1, 2, 3]) {
    await ask('PUT', `${consul}/v1/agent/service/register`, { Name: 'search', ID: `search-${n}`, Address: `10.0.20.${n}`, Port: 9200 });
    const dataCenterInfo = { '@class': 'com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo', name: 'MyOwn' };
    const instance = { instanceId: `rec-${n}`, app: 'RECOMMENDATIONS', hostName: `rec-${n}`, ipAddr: `10.0.21.${n}`, port: { $: 8080, '@enabled': 'true' }, vipAddress: 'recommendations', dataCenterInfo };
    await ask('POST', `${eureka}/eureka/apps/RECOMMENDATIONS`, { instance });
    const url = encodeURIComponent(`dubbo://10.0.22.${n}:20880/com.example.Inventory?application=inventory&side=provider`);
    const path = `dubbo/com.example.Inventory/providers/${encodeURIComponent(url)}`;
    await fetch(`http://${http}/v1/znodes/${path}?mode=ephemeral&parents=true`, { method: 'POST', headers: { 'Roost-Session': sessions[n].token } });
  }
  // Programs that fall silent. A service always loses one session; removal protection keeps further ones.
  const { token } = await open(4_000);
  for (const n of [1, 2, 3]) await register(token, 'payments', `10.0.23.${n}`, 9000, { team: 'orders', zone: 'abc'[n - 1] });
  for (const n of [4, 5]) await register((await open(4_000)).token, 'images', `10.0.6.${n}`, 8080, { team: 'web', zone: 'b' });

  // People at work.
  const [ann, ben] = ['ann:correct horse battery', 'ben:correct horse battery'];
  for (const user of [ann, ben]) {
    const [name, password] = user.split(':');
    await ask('PUT', `${http}/v1/access/users/${name}`, { password }, login(superuser));
  }
  const place = '/services/storefront/providers';
  await ask('POST', `${http}/v1/drains`, { ip: '10.0.1.5', deadline_ms: 3_600_000, reason: 'a new kernel' }, login(ann));
  const policy = { pattern: `${place}/10.0.1.7:8080`, status: 'out_of_service', ttl_s: 3_600, reason: 'its disk is slow' };
  await ask('PUT', `${http}/v1/policies/overrides/storefront-7`, policy, login(ben));
  await fetch(`http://${http}/v1/znodes/config/shop?parents=true`, { method: 'POST', body: '{"currency": "EUR", "free_shipping_above": 50}' });
  await ask('PUT', `${http}/v1/key?store=consul&key=checkout/limits.json&reason=the+winter+sale`, { max_items: 200 }, login(ann));

  const following = new AbortController();
  const follow = (service) => fetch(`http://${http}/v1/services/${service}/subscribe`, { signal: following.signal }).catch(() => undefined);
  // A stream ends with its answer.
  const answers = await Promise.all(['storefront', 'storefront', 'cart', 'payments'].map(follow));
  return () => {
    answers.length = 0;
    clearInterval(timer);
    following.abort();
  };
}
