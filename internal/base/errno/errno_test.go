package errno

import (
	"net"
	"os"
	"syscall"
	"testing"
)

// The errors come from real system calls, so this checks the numbers of the system that it runs on.
func TestIsMatchesRealErrors(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_, inUse := net.Listen("tcp", listener.Addr().String())
	listener.Close()
	_, refused := net.Dial("tcp", listener.Addr().String())

	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	reader.Close()
	_, broken := writer.WriteString("x")

	errs := map[syscall.Errno]error{syscall.EADDRINUSE: inUse, syscall.ECONNREFUSED: refused, syscall.EPIPE: broken}
	for number, err := range errs {
		for target := range errs {
			if got, want := Is(err, target), target == number; got != want {
				t.Errorf("Is(%v, %v) = %t, want %t", err, target, got, want)
			}
		}
	}
}
