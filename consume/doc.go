// # Guarantees
//
// Every message is handled at least once, by one member, unless it is skipped or the stream deletes it first.
// Messages with the same key are handled one at a time and in order. A message is handled again only if the
// handler failed, or if a member crashed or lost its lease. In the second case the messages since the last stored
// progress are repeated, which is at most Config.SaveEvery old.
//
// A key whose handler fails, is slow or hangs waits alone. There are two limits. Handlers that hang keep their workers,
// so choose Config.Workers higher than the number of keys that may begin to hang at once; keys that have failed get at
// most a quarter of the workers. And if 200 keys of one partition are stuck, its other keys wait, too. A long key
// counts once more for each 64 bytes, because the stored progress lists every stuck key.
//
// If members come and go as planned, keys go on within about a second. A key with a running handler goes on when that has
// returned. If a process is stopped in the middle of a handler, and continues after another member has its keys, both may
// work on the key at the same time. A lease cannot prevent that, but [Message].Token can protect what the handlers write.
//
// # Failure handling
//
// If a handler fails, it gets the message again after 100 ms, then 200 ms and so on up to 10 s. A member makes about
// 1000 such attempts a second at most. From the sixth attempt on, it notices if somebody has deleted the message.
// [ReadLag] shows the stuck keys, and [SkipMessage] and [RetryMessage] get past them.
//
// After a crash, the keys of the member wait until its lease has run out. The crash is an attempt of the messages that
// were at handlers. Such a message has its last attempt alone: no other handler of the member begins for up to a second.
// It is skipped only if the process crashes then, too. So a message ends at least two processes before it is skipped. If it
// takes longer than a second to do so, it ends about three more than Config.Attempts; and one more if a slow handler
// was in the same crashes. So a crash costs the member's keys a restart, and about a second for each slow handler that was
// in it. A few other messages of such crashes can wait longer. Until the next owner has passed the messages that the stream
// had at the crash, it stores its progress for each message, and is slower.
//
// If the stream was deleted and made anew, the group reads the new one from its beginning. If that happened to
// the stream of Config.Output, the outputs that were not stored yet are stored in the new one.
//
// In a power cut, a server that does not sync each write can lose the last messages of the stream. The group handles
// the messages that come in their place. If the server's clock has gone back meanwhile, it may skip some of them.
//
// # Release 0.2.0
//
// A fabric admits that release until somebody raises its level to 3 ([fabric.Raise]). Until then a new group gets 1024
// partitions instead of 64, and keeps them. A partition that moves costs up to three writes, and its keys wait for those of
// all partitions. On a server that syncs each write, that takes half a second, and several on a busy machine.
//
// While a group has a member of 0.2.0, a key holds up the other keys of its partition, and a member that ends gives its keys
// away when its last handler has returned. In a group that 0.2.0 has begun, the second holds until level 3, and with
// Config.Output so does the first. So 0.2.0 can always come back to its own groups.
//
// A member of 0.2.0 may get a partition in which keys have passed another one. Without an output, it handles their messages
// again. With an output, or if the key is still at its former member, it ends with its ErrMismatch, and stores nothing for that
// partition. Then run this release until the key has caught up.
//
// # Concurrency
//
// Up to Config.Workers handlers run at the same time, each for another key. Their messages are in memory even if they
// exceed Config.Buffer.
//
// # Positions
//
// In the code, a partition is a lane, and a key with messages that are not handled is a strand. These sequences of
// the stream say how far things have come:
//
//	cursor.Seq    stored  all messages of the partition up to here are handled
//	cursor.Upto   stored  so are those up to here, except the open keys'; no later one is
//	newest.Last   stored  the newest message that the member has read; it shows whether the stream has lost its end
//	start.Seq     stored  a partition without a cursor begins after it
//	reader.pos    memory  the reader has passed all messages up to here
//	lanes.top     memory  the highest reader.pos so far; it counts lost messages
//	lane.read     memory  the lane knows of its messages up to here, or up to reader.pos if that is later
//	lane.top      memory  the newest message that a worker has taken
//	lane.saved    memory  Upto in the bucket
//	lane.settled  memory  the newest message whose outputs are stored
//	lane.ahead    memory  the same, as far as release 0.2.0 would store these outputs again
//	lane.doubt    memory  the end of the stream when the lane came from a member that had crashed
//	strand.gap    memory  a range in which the key has messages whose sequences are not in memory
//
// Only lane.mark is a sequence of the output stream: that of the partition's record.
package consume
