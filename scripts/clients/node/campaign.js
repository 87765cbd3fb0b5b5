// Campaigns in an election with the unmodified client etcd3, for the suite `guarantees`. Prints
// `elected` when it leads, and keeps running until its stdin ends.
//
//     node campaign.js ADDRESS ELECTION VALUE
'use strict';

const { Etcd3 } = require('etcd3');

const [address, election, value] = process.argv.slice(2);
const client = new Etcd3({ hosts: `http://${address}` });

const campaign = client.election(election, 5).campaign(value);
campaign.on('elected', () => console.log('elected'));
campaign.on('error', (error) => console.error(error));

process.stdin.on('end', () => process.exit(0)).resume();
