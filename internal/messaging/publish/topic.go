package publish

// emitToTopic is emit for a one-way message to a topic. It counts the message for the next report
// to the subscribers.
func (pub *Publisher) emitToTopic(d *Dest, o *Outgoing) error {
	return pub.cfg.Topics.Publish(&d.topic, o.ID, func() error { return pub.emit(d, o) })
}

// countLostToTopic lets the subscribers learn of a packet that was accepted, but will never be
// published. It ignores all packets but a one-way message to a topic, which never shares a packet.
func (pub *Publisher) countLostToTopic(p *packet) {
	if p.dest.isTopic && p.msg.Kind.IsOneWay() {
		pub.cfg.Topics.CountLost(&p.dest.topic, p.msg.ID)
	}
}
