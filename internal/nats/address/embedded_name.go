package address

// OwnServer is the name prefix of a standalone server of package embedded. From it, doctor knows that the
// server syncs every write.
const OwnServer = "natsfabric-"
