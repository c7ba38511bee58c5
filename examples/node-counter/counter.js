// A counter on several servers, with members in Node.js.
//
//     node counter.js ID      run a server
//     node counter.js add N   add to the counter and print its value
//
// A configuration file before these arguments takes the place of the list of members in oarlock.c.
'use strict';

const { Worker, MessageChannel, isMainThread, receiveMessageOnPort, workerData } = require('node:worker_threads');
const oarlock = require(process.env.OARLOCK_NODE ?? './oarlock.node');

const APPLY = 1, QUERY = 2, SNAPSHOT_PREPARE = 4, SNAPSHOT_WRITE = 8, SNAPSHOT_RELEASE = 16, RESTORE = 32;
const CLOSED = 0x80000000;

// Performs work items of the given kinds until the server is closed. An exception fails the item.
function work(server, kinds, execute) {
  for (;;) {
    const w = oarlock.next(server, kinds);
    if (w.kind === CLOSED) return;
    let answer, failed = false;
    try {
      answer = Buffer.from(execute(w) ?? '');
    } catch (error) {
      [answer, failed] = [Buffer.from(String(error.stack ?? error)), true];
    }
    oarlock.done(server, w.id, answer, failed);
  }
}

// The first worker runs the state machine.
function machine({ server, port }) {
  let value = 0n;
  const execute = {
    [APPLY]({ commands }) {
      const results = commands.map((command) => {
        const text = command.toString();
        if (/^-?[0-9]{1,18}$/.test(text)) value = BigInt.asIntN(64, value + BigInt(text)); // an invalid command counts as 0, on every server
        return Buffer.from(String(value));
      });
      const lengths = new Uint32Array(results.map((result) => result.length));
      return Buffer.concat([Buffer.from(lengths.buffer), ...results]);
    },
    [QUERY]: () => Buffer.from(String(value)),
    [SNAPSHOT_PREPARE]({ id }) {
      port.postMessage({ id, value }); // the other worker writes it
    },
    [RESTORE]({ reader }) {
      const pieces = [];
      while (pieces.at(-1)?.length !== 0) pieces.push(oarlock.read(reader));
      const text = Buffer.concat(pieces).toString();
      if (!/^-?[0-9]+\n$/.test(text)) throw new Error('not a snapshot of a counter');
      value = BigInt(text);
    },
  };
  work(server, APPLY | QUERY | SNAPSHOT_PREPARE | RESTORE, (w) => execute[w.kind](w));
}

// The second worker writes snapshots while commands are executed.
function snapshots({ server, port }) {
  const captured = new Map();
  work(server, SNAPSHOT_WRITE | SNAPSHOT_RELEASE, (w) => {
    for (let next; (next = receiveMessageOnPort(port)); ) captured.set(next.message.id, next.message.value);
    if (w.kind === SNAPSHOT_WRITE) oarlock.write(w.writer, Buffer.from(`${captured.get(w.snapshot)}\n`));
    else captured.delete(w.snapshot);
  });
}

// The main thread only starts the others, and stays free for the rest of the program.
function serve(file, id) {
  const server = oarlock.open(file, BigInt(id));
  const { port1, port2 } = new MessageChannel();
  const start = (part, port) =>
    new Worker(__filename, { workerData: { part, server, port }, transferList: [port] }).on('error', (error) => {
      console.error(error);
      process.abort(); // the server would wait forever for this worker, and a crash loses nothing
    });
  start('machine', port1).on('exit', () => {
    const reason = oarlock.reason(server);
    if (reason) console.error(reason);
    process.exitCode = reason ? 1 : 0;
  });
  start('snapshots', port2);
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => oarlock.close(server));
  if (file) oarlock.start(server);
  else oarlock.run(server);
}

async function main(args) {
  const adds = args.at(-2) === 'add';
  const file = args.length > (adds ? 2 : 1) ? args[0] : '';
  if (adds) console.log((await oarlock.propose(file, args.at(-1))).toString());
  else if (args.length > 0) serve(file, args.at(-1));
  else throw new Error('usage: counter.js [FILE] ID, or counter.js [FILE] add N');
}

if (!isMainThread) ({ machine, snapshots })[workerData.part](workerData);
else main(process.argv.slice(2)).catch((error) => { console.error(error.message); process.exitCode = 1; });
