package embedded_test

import (
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/natsfabric/natsfabric/embedded"
)

func ExampleInit() {
	dir, err := os.MkdirTemp("", "secrets")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	files, err := embedded.Init(dir, []string{"a:4222", "b:4222", "c:4222"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("for servers:", filepath.Base(files.Server))
	fmt.Println("for clients:", filepath.Base(files.Client), filepath.Base(files.Authority))
	// Output:
	// for servers: server.json
	// for clients: client.json fabric-ca.pem
}
