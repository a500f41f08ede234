// Serves dynalite on the given port. Some requests make it throw; it then starts again, empty.
import { Server } from "node:http";
import dynalite from "dynalite";

let server;
function start() {
  server = dynalite({ createTableMs: 0 });
  server.listen(Number(process.argv[2]), "127.0.0.1");
}
process.on("uncaughtException", () => {
  server.closeAllConnections();
  Server.prototype.close.call(server);
  start();
});
start();
