// Command decode decodes messages as etcd 3.7.1 does, so that another decoder can be compared with it.
//
// Stdin is a list of messages: length of the type's name (one byte), name, length of the message (four bytes,
// little-endian), message. For each, stdout gets one byte, 1 if the message was valid, then length and bytes of the
// message encoded again without its unknown fields. The program must not decide anything itself: its answers are those
// of the protobuf library that etcd uses.
package main

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	_ "go.etcd.io/etcd/api/v3/etcdserverpb"
	_ "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

func main() {
	if err := run(bufio.NewReader(os.Stdin), bufio.NewWriter(os.Stdout)); err != nil {
		fmt.Fprintln(os.Stderr, "decode:", err)
		os.Exit(1)
	}
}

func run(in *bufio.Reader, out *bufio.Writer) error {
	for {
		length, err := in.ReadByte()
		if errors.Is(err, io.EOF) {
			return out.Flush()
		}
		if err != nil {
			return err
		}
		name := make([]byte, length)
		if _, err := io.ReadFull(in, name); err != nil {
			return err
		}
		var size [4]byte
		if _, err := io.ReadFull(in, size[:]); err != nil {
			return err
		}
		message := make([]byte, binary.LittleEndian.Uint32(size[:]))
		if _, err := io.ReadFull(in, message); err != nil {
			return err
		}
		kind, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName(name))
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if err := answer(out, kind.New().Interface(), message); err != nil {
			return err
		}
	}
}

func answer(out *bufio.Writer, decoded proto.Message, message []byte) error {
	read := byte(1)
	if (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(message, decoded) != nil {
		read = 0
		proto.Reset(decoded)
	}
	encoded, err := proto.Marshal(decoded)
	if err != nil {
		return err
	}
	var size [4]byte
	binary.LittleEndian.PutUint32(size[:], uint32(len(encoded)))
	for _, part := range [][]byte{{read}, size[:], encoded} {
		if _, err := out.Write(part); err != nil {
			return err
		}
	}
	return nil
}
