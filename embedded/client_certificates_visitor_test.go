package embedded_test

import (
	"bufio"
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The listeners that a server can have.
const (
	clientListener     = "clients"
	inProcessListener  = "in-process"
	leafListener       = "leaf nodes"
	routeListener      = "routes"
	gatewayListener    = "gateways"
	websocketListener  = "websocket"
	mqttListener       = "MQTT"
	monitoringListener = "monitoring"
)

// The results of a connection, other than the name of an account.
const (
	refused  = "refused"
	admitted = "admitted" // by a listener whose connections have no account, or none that is known
)

type userInfo struct{ user, password string }

// A visitor connects to one listener of a server. It speaks the protocols of other servers itself,
// because a real one would not report a refusal, but retry.
type visitor struct {
	t            *testing.T
	srv          *embedded.Server
	addr         string
	tls          *tls.Config
	login        userInfo
	omitsConnect bool
}

// visit returns the account that the visitor gets, or else admitted or refused.
func (v visitor) visit(listener string) string {
	name := rand.Text()
	connect := fmt.Sprintf(`CONNECT {"name":%q,"user":%q,"pass":%q`, name, v.login.user, v.login.password)
	var err error
	switch listener {
	case clientListener, leafListener:
		err = v.ping(v.dialAfterInfo(), connect+"}\r\n")
	case routeListener:
		err = v.ping(v.dialTLS(), connect+`,"cluster":"fabric"}`+"\r\n")
	case gatewayListener:
		err = v.ping(v.dialTLS(), connect+`,"gateway":"other"}`+"\r\n")
	case inProcessListener:
		err = v.connectClient(nats.Name(name), nats.InProcessServer(v.srv))
	case websocketListener:
		v.addr = "wss://" + v.addr
		err = v.connectClient(nats.Name(name), nats.Secure(v.tls))
	case mqttListener:
		err = v.connectMQTT(name)
	case monitoringListener:
		err = v.getVariables()
	}

	if errors.Is(err, os.ErrDeadlineExceeded) {
		v.t.Fatalf("the server neither admits nor refuses the connection: %v", err)
	}
	if err != nil {
		v.t.Logf("refused: %v", err)
		return refused
	}
	return cmp.Or(embedded.AccountOf(v.srv, name), admitted)
}

func (v visitor) dial() net.Conn {
	conn := natstest.Must(net.Dial("tcp", v.addr))(v.t)
	v.t.Cleanup(func() { conn.Close() })
	natstest.Check(v.t, conn.SetDeadline(time.Now().Add(time.Minute)))
	return conn
}

func (v visitor) dialTLS() net.Conn { return tls.Client(v.dial(), v.tls) }

// dialAfterInfo is for a listener that sends its INFO before the TLS handshake.
func (v visitor) dialAfterInfo() net.Conn {
	conn := v.dial()
	natstest.Must(bufio.NewReader(conn).ReadString('\n'))(v.t)
	return tls.Client(conn, v.tls)
}

// ping sends connect and a PING, and waits for the PONG.
func (v visitor) ping(conn net.Conn, connect string) error {
	if v.omitsConnect {
		connect = ""
	}
	if _, err := io.WriteString(conn, connect+"PING\r\n"); err != nil {
		return err
	}

	for lines := bufio.NewReader(conn); ; {
		line, err := lines.ReadString('\n')
		switch {
		case err != nil:
			return err
		case strings.HasPrefix(line, "-ERR"):
			return errors.New(line)
		case strings.HasPrefix(line, "PONG"):
			return nil
		}
	}
}

func (v visitor) connectClient(opts ...nats.Option) error {
	opts = append(opts, nats.UserInfo(v.login.user, v.login.password), nats.Timeout(time.Minute))
	nc, err := nats.Connect(v.addr, opts...)
	v.t.Cleanup(nc.Close)
	return err
}

// connectMQTT sends a CONNECT packet of MQTT 3.1.1, and waits for the CONNACK.
func (v visitor) connectMQTT(name string) error {
	const userPasswordAndCleanSession = 0xc2
	body := []byte{0, 4, 'M', 'Q', 'T', 'T', 4, userPasswordAndCleanSession, 0, 0}
	for _, field := range []string{name, v.login.user, v.login.password} {
		body = binary.BigEndian.AppendUint16(body, uint16(len(field)))
		body = append(body, field...)
	}
	conn := v.dialTLS()
	if _, err := conn.Write(append([]byte{0x10, byte(len(body))}, body...)); err != nil {
		return err
	}

	var ack [4]byte
	if _, err := io.ReadFull(conn, ack[:]); err != nil {
		return err
	}
	if code := ack[3]; code != 0 {
		return fmt.Errorf("return code %d", code)
	}
	return nil
}

func (v visitor) getVariables() error {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: v.tls, DisableKeepAlives: true}}
	response, err := client.Get("https://" + v.addr + "/varz")
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return nil
}
