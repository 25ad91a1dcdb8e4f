// Package topics tests that the subscriber of a topic learns of each lost message, and gets no
// alarm without a fault, in fake time.
//
// In TestRandomTopics, members and guests publish and subscribe on three servers. A seed begins
// without faults, and fails at any loss or event Missed in that time. Then routes and connections
// break, and servers and publishers crash. The seed now fails at a loss that no Missed follows in
// time. To run other seeds:
//
//	FABRIC_TEST=medium go test ./tests/topics -run TestRandomTopics -seeds 1-200
package topics
