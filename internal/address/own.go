package address

// OwnServer begins the name of a server of package embedded that belongs to no cluster. By the name, doctor knows that
// the server syncs each write.
const OwnServer = "natsfabric-"
