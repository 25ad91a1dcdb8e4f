package main

import (
	"fmt"
	"os"
	"strings"
)

// The tests wrap these Unix programs, which Windows does not have.
func init() {
	programs["true"] = func() {}
	programs["echo"] = func() { fmt.Println(strings.Join(os.Args[1:], " ")) }
	programs["printenv"] = func() { fmt.Println(os.Getenv(os.Args[1])) }
}
