package conn

import "time"

// An attemptResult is the outcome of one attempt to connect.
type attemptResult struct {
	address string
	socket  *livenessConn // nil if err is not
	err     error
}

// offer sends the result to a race, or closes its socket if the race is decided first. So nobody
// needs to wait for the attempts that lose, which end by their own timeouts.
func (a attemptResult) offer(race chan<- attemptResult, decided <-chan struct{}) {
	select {
	case race <- a:
	case <-decided:
		if a.err == nil {
			a.socket.abort()
		}
	}
}

// requireGreeting turns a success into a failure unless the server greets within timeout. That
// tells a healthy server from a frozen one, whose kernel still accepts connections.
func (a attemptResult) requireGreeting(timeout time.Duration) attemptResult {
	if a.err != nil {
		return a
	}
	if err := a.socket.awaitGreeting(timeout); err != nil {
		a.socket.abort()
		return attemptResult{address: a.address, err: err}
	}
	return a
}

// attempt connects to address, which is one of those of target. A timeout of zero leaves the
// timeout to the fastFailDialer, which may also skip the address.
func (r *redialer) attempt(target, address string, timeout time.Duration) attemptResult {
	began := time.Now()
	conn, err := r.dialer.dialWithin("tcp", address, timeout)
	if err != nil {
		return attemptResult{address: address, err: err}
	}
	socket := &livenessConn{Conn: conn, gate: r.gate, start: began, target: target, address: address}
	return attemptResult{address: address, socket: socket}
}
