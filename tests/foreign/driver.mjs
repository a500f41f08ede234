// Run one test of a program for Node.js: its path, the test, and the ports of all nodes are the arguments.

const [path, test, ...ports] = process.argv.slice(2);
const program = await import(path);
await program.setup(Number(ports[0]));
await program[test](ports.map(Number));
process.exit(0); // connections that are still open do not matter
