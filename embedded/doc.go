// Package embedded runs a NATS server with JetStream inside the process.
//
//	srv, err := embedded.Start(ctx, embedded.Config{StoreDir: "/var/lib/shop"})
//	if err != nil {
//		return err
//	}
//	defer srv.Shutdown(ctx)
//	node, err := fabric.Join(ctx, fabric.Config{Cluster: "shop", URL: srv.ClientURL()})
//
// Clients see no difference between an embedded server and any other. Other processes connect to
// [Server.ClientURL], which has a random password by default. Save it with package fabric/login. Then this user's
// other processes need only the server's address, in NATS_URL or Config.URL, and login.Find finds the password:
//
//	path, err := login.Save(srv.Addr(), srv.ClientURL(), "", "")
//
// [Server.Connect] returns a connection inside the process, which needs no port.
//
// There are three kinds of servers. A server by itself is as available as its process. Three or
// five servers with the same [Config.Routes] are a cluster, which serves as long as a majority of
// them is up. A leaf node has a [Config.Hub]: it stores nothing, and connects its clients to the
// servers of the hub. With leaf nodes, every other process can run a server of its own.
//
// # Guarantees
//
// A server lets in only clients with credentials. It makes random ones, keeps them in a file that
// only this user can read, and listens on the loopback interface unless an address says otherwise.
// A listener beyond loopback without authentication or without TLS is refused with an error
// wrapping [ErrUnprotected]. Only Config.Insecure turns off both protections. Connections inside
// the process need no credentials. The server opens no other port.
//
// The server limits what clients may use: connections, subscriptions, data that waits for a slow
// client, memory and store. The streams may hold about half of the disk space that is free when the
// server starts, unless Options set another limit.
//
// Data that the server has acknowledged is on the disk: the server syncs every write, unless its store is temporary.
//
// One store has one server: the directory is locked, and a second server of this package gets an
// error wrapping [ErrStoreInUse]. A nats-server that was started in another way ignores the lock.
// The lock works on Linux, macOS, Windows and the BSD family. On other systems there is none.
//
// The server does not touch the signal handlers of the process.
//
// # Failure handling
//
// [Start] returns a running server or an error. After an error it leaves nothing behind. It fails
// as soon as the server does, for example if a port is in use. Later failures are not returned: the
// server handles and logs them.
//
// [Server.Restart] keeps the address of the server, so clients inside and outside the process
// reconnect by themselves. After Shutdown, a connection from [Server.Connect] tries to reconnect in
// vain: close it.
//
// When a disk was full to the last byte, nats-server writes nothing more to the streams that it has stopped, even if
// there is room again. Then the server restarts itself, unless Options have set how much the streams may hold.
//
// A member of a cluster that is shut down or restarted first hands over what it leads: writes to
// the cluster go on after some ten milliseconds. A member that is killed leaves a gap of 4 to 8
// seconds, because nats-server takes so long for an election.
//
// If a member is gone for good, remove it with [RemovePeer], and never use its name again. If two
// of three members are lost, the third answers reads and refuses writes until one of them is back.
//
// If a server by itself became a member of a cluster with the same store, its streams would be
// deleted, because the cluster does not know them. So a member refuses such a store with an error
// wrapping [ErrStoreMode]. A server by itself refuses the store of a member in the same way. Move
// the streams with a backup.
//
// # Concurrency
//
// A [Server] is safe for concurrent use. A connection inside the process needs more goroutines than
// one over TCP, and carries about two thirds of its traffic. For more than a hundred connections,
// listen and connect to ClientURL instead.
//
// # Timing
//
// A server with an empty store is up in milliseconds. A server with a full store reads its streams
// first. The context given to [Start] bounds the wait, not the server's life.
//
// A cluster forms for the first time when all its members are there, within 1 to 10 seconds.
// [Server.AwaitCluster] waits for that, and reports the members that are missing. A member stops
// within 1 to 3 seconds.
package embedded
