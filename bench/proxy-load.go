// The load of bench/proxy: gRPC clients, each with a connection and a telemetry stream of its own.
// It is built in the module of interop/clients/go-grpc, for the stubs of the official client, and sends that client's metadata.
// With METADATA=minimal it sends only four constant fields, and the acks share the deadline of their receive.
//
// Usage: proxy-load PORT TOPIC send|receive CLIENTS SECONDS MESSAGES
//
//	proxy-load PORT TOPIC idle CLIENTS HEARTBEATS
//
// It prints a line when all clients are connected, begins at a line of input, works until the seconds are over or the
// messages are done, prints `MESSAGES SECONDS P99_MS`, and ends at the end of its input.
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	v2 "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

var (
	topic = &v2.Resource{Name: os.Args[2]}
	group = &v2.Resource{Name: "readers-" + os.Args[2]}
	all   = &v2.FilterExpression{Type: v2.FilterType_TAG, Expression: "*"}
	body  = make([]byte, 1024)

	isMinimal = os.Getenv("METADATA") == "minimal"
)

type client struct {
	v2.MessagingServiceClient
	id   string
	kind v2.ClientType
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T { check(err); return value }

func ok(answer interface{ GetStatus() *v2.Status }, err error) {
	if check(err); answer.GetStatus().GetCode() != v2.Code_OK {
		log.Fatal(answer)
	}
}

func connect(number int, consumes bool) client {
	connection := must(grpc.NewClient("passthrough:///127.0.0.1:"+os.Args[1], grpc.WithNoProxy(),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithReadBufferSize(4096), grpc.WithSharedWriteBuffer(true)))
	id := fmt.Sprintf("bench@%d@%d", os.Getpid(), number)
	if !isMinimal {
		id += "@" + strconv.FormatInt(time.Now().UnixMicro(), 36)
	}
	c := client{v2.NewMessagingServiceClient(connection), id, v2.ClientType_PRODUCER}
	settings := &v2.Settings{ClientType: &c.kind, RequestTimeout: durationpb.New(3 * time.Second),
		PubSub: &v2.Settings_Publishing{Publishing: &v2.Publishing{Topics: []*v2.Resource{topic}}}}
	if consumes {
		c.kind = v2.ClientType_SIMPLE_CONSUMER
		settings.PubSub = &v2.Settings_Subscription{Subscription: &v2.Subscription{Group: group,
			Subscriptions: []*v2.SubscriptionEntry{{Topic: topic, Expression: all}}}}
	}
	stream := must(c.Telemetry(c.sign(context.Background())))
	check(stream.Send(&v2.TelemetryCommand{Command: &v2.TelemetryCommand_Settings{Settings: settings}}))
	ok(stream.Recv())
	c.heartbeat()
	return c
}

// sign adds the metadata of one call.
func (c client) sign(ctx context.Context) context.Context {
	if isMinimal {
		return metadata.AppendToOutgoingContext(ctx, "x-mq-client-id", c.id, "x-mq-language", "GO", "x-mq-protocol", "v2",
			"x-mq-client-version", "5.1.4")
	}
	return metadata.AppendToOutgoingContext(ctx, "x-mq-language", "GO", "x-mq-protocol", "v2", "x-mq-request-id", uuid.NewString(),
		"x-mq-client-version", "5.1.4", "x-mq-client-id", c.id, "x-mq-namespace", "", "x-mq-date-time", time.Now().Format("20060102T150405Z"))
}

// call returns the context of a call with a deadline.
func (c client) call() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.sign(context.Background()), time.Minute)
}

func (c client) heartbeat() {
	ctx, cancel := c.call()
	defer cancel()
	ok(c.Heartbeat(ctx, &v2.HeartbeatRequest{Group: group, ClientType: c.kind}))
}

// send returns how many messages were stored: none if the broker was busy.
func (c client) send() int {
	ctx, cancel := c.call()
	defer cancel()
	properties := &v2.SystemProperties{MessageId: fmt.Sprintf("01%032X", rand.Uint64()), MessageType: v2.MessageType_NORMAL,
		BodyEncoding: v2.Encoding_IDENTITY, BornHost: "bench", BornTimestamp: timestamppb.Now()}
	answer := must(c.SendMessage(ctx, &v2.SendMessageRequest{Messages: []*v2.Message{{Topic: topic, SystemProperties: properties, Body: body}}}))
	if answer.GetStatus().GetCode() != v2.Code_OK {
		log.Print(answer.GetStatus())
		time.Sleep(100 * time.Millisecond)
		return 0
	}
	return 1
}

// receive takes up to 32 messages and acknowledges each with a call of its own, as the official clients do.
func (c client) receive() (count int) {
	ctx, cancel := c.call()
	defer cancel()
	stream := must(c.ReceiveMessage(ctx, &v2.ReceiveMessageRequest{Group: group, FilterExpression: all, BatchSize: 32,
		MessageQueue:      &v2.MessageQueue{Topic: topic, Broker: &v2.Broker{Name: "broker-a"}},
		InvisibleDuration: durationpb.New(10 * time.Minute), LongPollingTimeout: durationpb.New(5 * time.Second)}))
	for part, err := stream.Recv(); err != io.EOF; part, err = stream.Recv() {
		if properties := must(part, err).GetMessage().GetSystemProperties(); properties != nil {
			c.ack(ctx, properties)
			count++
		} else if status := part.GetStatus(); status.GetCode() > v2.Code_OK && status.GetCode() != v2.Code_MESSAGE_NOT_FOUND {
			log.Print(status)
		}
	}
	return count
}

func (c client) ack(ctx context.Context, properties *v2.SystemProperties) {
	if !isMinimal {
		own, cancel := c.call()
		defer cancel()
		ctx = own
	}
	entry := &v2.AckMessageEntry{MessageId: properties.GetMessageId(), ReceiptHandle: properties.GetReceiptHandle()}
	ok(c.AckMessage(ctx, &v2.AckMessageRequest{Group: group, Topic: topic, Entries: []*v2.AckMessageEntry{entry}}))
}

func measure(clients []client, call func(client) int, limit time.Duration, messages int) {
	var lock sync.Mutex
	var times []time.Duration
	count, began, ended := 0, time.Now(), make(chan bool, len(clients))
	for _, c := range clients {
		go func() {
			for goesOn := true; goesOn; {
				asked := time.Now()
				done := call(c)
				took := time.Since(asked)
				lock.Lock()
				if count += done; done > 0 {
					times = append(times, took)
				}
				goesOn = count < messages && time.Since(began) < limit
				lock.Unlock()
			}
			ended <- true
		}()
	}
	// When all messages are done, the other clients wait in vain.
	for range clients {
		<-ended
		lock.Lock()
		isDone := count >= messages
		lock.Unlock()
		if isDone {
			break
		}
	}
	lock.Lock()
	if slices.Sort(times); count == 0 {
		log.Fatal("no call has succeeded")
	}
	fmt.Println(count, time.Since(began).Seconds(), times[len(times)*99/100].Seconds()*1000)
}

func main() {
	number := func(at int) int { return must(strconv.Atoi(os.Args[at])) }
	work, clients, input := os.Args[3], make([]client, number(4)), bufio.NewScanner(os.Stdin)
	var connected sync.WaitGroup
	const atOnce = 16
	for first := range atOnce {
		connected.Add(1)
		go func() {
			defer connected.Done()
			for at := first; at < len(clients); at += atOnce {
				clients[at] = connect(at, work == "receive")
			}
			for round := 1; work == "idle" && round < number(5); round++ {
				for at := first; at < len(clients); at += atOnce {
					clients[at].heartbeat()
				}
			}
		}()
	}
	connected.Wait()
	fmt.Println("connected")
	if input.Scan() {
		calls := map[string]func(client) int{"send": client.send, "receive": client.receive}
		measure(clients, calls[work], time.Duration(number(5))*time.Second, number(6))
		input.Scan()
	}
}
