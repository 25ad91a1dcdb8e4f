package protobuf_test

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"testing"

	opaquepb "google.golang.org/protobuf/cmd/protoc-gen-go/testdata/nameclash/test_name_clash_opaque"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/typed"
	"github.com/natsfabric/natsfabric/fabric/typed/protobuf"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A loopbackSender passes each message directly to a mux, and keeps the last one.
type loopbackSender struct {
	mux  *typed.Mux
	last *fabric.Message
}

func (w *loopbackSender) SendMsg(ctx context.Context, m *fabric.Message) error {
	w.last = m
	_, err := w.mux.Serve(ctx, m)
	return err
}

func (w *loopbackSender) RequestMsg(context.Context, *fabric.Message) (*fabric.Message, error) {
	return nil, errors.New("not in this test")
}

func TestSend(t *testing.T) {
	var got []proto.Message
	x := typed.NewMux(typed.Config{Codecs: []typed.Codec{protobuf.Codec{}}})
	err := errors.Join(
		typed.Handle(x, func(_ context.Context, m *typed.Message[*structpb.Struct]) error {
			got = append(got, m.Value)
			return nil
		}),
		typed.Handle(x, func(_ context.Context, m *typed.Message[*wrapperspb.StringValue]) error {
			got = append(got, m.Value)
			return nil
		}))
	natstest.Check(t, err)
	w := &loopbackSender{mux: x}
	doc := natstest.Must(structpb.NewStruct(map[string]any{"a": 1.5, "b": []any{"c", nil}}))(t)
	if err := errors.Join(
		protobuf.Send(t.Context(), w, "b", doc),
		protobuf.Broadcast(t.Context(), w, wrapperspb.String("x")),
	); err != nil {
		t.Fatal(err)
	}
	if len(got) != 2 || !proto.Equal(got[0], doc) || !proto.Equal(got[1], wrapperspb.String("x")) {
		t.Errorf("received %v", got)
	}
	if w.last.To != fabric.Everyone || w.last.Type[0] != 'P' {
		t.Errorf("broadcast %+v", w.last)
	}
	if err := protobuf.Send[*structpb.Struct](t.Context(), w, "b", nil); !errors.Is(err, typed.ErrEncode) {
		t.Errorf("a nil message: %v, want ErrEncode", err)
	}
	if err := protobuf.Send(t.Context(), w, "b", wrapperspb.String("\xff")); !errors.Is(err, typed.ErrEncode) {
		t.Errorf("a string that is not UTF-8: %v, want ErrEncode", err)
	}
	w.last.Data = []byte("\x0a\x05x")
	if _, err := x.Serve(t.Context(), w.last); !errors.Is(err, typed.ErrDecode) {
		t.Errorf("a cut message: %v, want ErrDecode", err)
	}
	plain := typed.NewMux(typed.Config{})
	if _, err := plain.Serve(t.Context(), w.last); !errors.Is(err, typed.ErrUnknownCodec) {
		t.Errorf("a mux without the codec: %v, want ErrUnknownCodec", err)
	}
}

// A durable message counts as a retry only if it has the same bytes.
func TestEqualMapsHaveEqualBytes(t *testing.T) {
	fields := map[string]any{"a": 1, "b": 2, "c": 3, "d": 4}
	encodings := map[string]bool{}
	for range 100 {
		data := natstest.Must(protobuf.Codec{}.Marshal(natstest.Must(structpb.NewStruct(fields))(t)))(t)
		encodings[string(data)] = true
	}
	if len(encodings) != 1 {
		t.Errorf("got %d encodings of one value, want 1", len(encodings))
	}
}

func TestTypeName(t *testing.T) {
	for typ, want := range map[reflect.Type]string{
		reflect.TypeFor[structpb.Struct]():   "google.protobuf.Struct",
		reflect.TypeFor[*structpb.Struct]():  "",
		reflect.TypeFor[proto.Message]():     "",
		reflect.TypeFor[dynamicpb.Message](): "",
		reflect.TypeFor[string]():            "",
		reflect.TypeFor[struct{}]():          "",
	} {
		if got, ok := (protobuf.Codec{}).TypeName(typ); got != want || ok != (want != "") {
			t.Errorf("TypeName(%v) = %q, %v; want %q", typ, got, ok, want)
		}
	}
}

// Every message that arrives is decoded or refused.
func FuzzServe(f *testing.F) {
	x := typed.NewMux(typed.Config{Codecs: []typed.Codec{protobuf.Codec{}}})
	if err := typed.Handle(x, func(_ context.Context, m *typed.Message[*structpb.Struct]) error {
		if _, err := proto.Marshal(m.Value); err != nil {
			panic(err) // it was decoded
		}
		return nil
	}); err != nil {
		f.Fatal(err)
	}
	w := &loopbackSender{mux: x}
	doc := natstest.Must(structpb.NewStruct(map[string]any{"a": 1.5, "b": []any{"c", nil}}))(f)
	natstest.Check(f, protobuf.Send(f.Context(), w, "b", doc))
	f.Add(w.last.Data)
	f.Add([]byte("\x0a\xff\xff\xff\xff\x0f"))
	f.Fuzz(func(t *testing.T, data []byte) {
		before := x.Stats()
		_, err := x.Serve(t.Context(), &fabric.Message{Type: w.last.Type, Data: data})
		after := x.Stats()
		if handled := after.Handled > before.Handled; handled != (err == nil) || !handled && after.Undecodable != before.Undecodable+1 {
			t.Errorf("%x: %v, and %+v became %+v", data, err, before, after)
		}
	})
}

// The message is generated code. It has exported fields too, which say only which values are set.
func TestOpaqueMessageNeedsThisCodec(t *testing.T) {
	m := opaquepb.M1_builder{Foo: new(int32(7))}.Build()
	type envelope struct{ Body *opaquepb.M1 }
	for _, codec := range []typed.Codec{typed.JSON{}, typed.Gob{}} {
		for _, v := range []any{m, &[]*opaquepb.M1{m}, &envelope{m}, &struct{ *opaquepb.M1 }{m}} {
			if _, err := codec.Marshal(v); err == nil || !strings.Contains(err.Error(), "typed/protobuf") {
				t.Errorf("%T.Marshal of %T = %v, want an error that names typed/protobuf", codec, v, err)
			}
		}
	}

	var got *opaquepb.M1
	x := typed.NewMux(typed.Config{Codecs: []typed.Codec{protobuf.Codec{}}})
	natstest.Check(t, typed.Handle(x, func(_ context.Context, m *typed.Message[*opaquepb.M1]) error {
		got = m.Value
		return nil
	}))
	natstest.Check(t, protobuf.Send(t.Context(), &loopbackSender{mux: x}, "b", m))
	if got.GetFoo() != 7 {
		t.Errorf("got %v, want %v", got, m)
	}
}

func TestJSONAcceptsMessagesThatHideNothing(t *testing.T) {
	for want, m := range map[string]proto.Message{`{}`: &emptypb.Empty{}, `{"value":7}`: wrapperspb.Int32(7)} {
		if got, err := (typed.JSON{}).Marshal(m); err != nil || string(got) != want {
			t.Errorf("Marshal of %T = %s, %v, want %s", m, got, err, want)
		}
	}
}
