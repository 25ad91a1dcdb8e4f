package advice

// Advice about JetStream's storage limit. A client cannot tell which kind of server it uses, so
// the text also covers an embedded server, which derives its limit from its disk.
const (
	// RaiseStorageLimit is for a stream that cannot reserve the storage that it needs.
	RaiseStorageLimit = "raise max_file for the server or the account (embedded server: enlarge its disk and restart it)"

	// StorageFull is for streams that have reached the limit. It advises no purge, because a full
	// cluster refuses that.
	StorageFull = RaiseStorageLimit + ", delete unused streams, or lower the max_bytes of a stream " +
		"whose discard policy is old, which deletes its oldest messages, even unhandled ones"
)
