// Ordered messages of a Go client through all masters of a cluster, whose topic is on each of them before anything is sent:
// each shard comes whole and in order. What comes again is not counted.
// Usage: ordered NAMESRV TOPIC
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

const (
	shards   = 16
	numbers  = 25
	patience = 180 * time.Second
)

func must(err error) {
	if err != nil {
		fmt.Println("FAIL", err)
		os.Exit(1)
	}
}

func main() {
	rlog.SetLogLevel("error")
	namesrv, topic := primitive.NewPassthroughResolver([]string{os.Args[1]}), os.Args[2]
	var lock sync.Mutex
	left := shards * numbers
	came := map[string][]string{}
	seen := map[string]bool{}
	done := make(chan struct{})
	c, err := rocketmq.NewPushConsumer(consumer.WithNsResolver(namesrv), consumer.WithGroupName("g_"+topic),
		consumer.WithConsumerOrder(true), consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset))
	must(err)
	must(c.Subscribe(topic, consumer.MessageSelector{}, func(_ context.Context, found ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		lock.Lock()
		defer lock.Unlock()
		for _, message := range found {
			name := message.GetKeys() + " " + string(message.Body)
			if seen[name] {
				continue
			}
			seen[name] = true
			came[message.GetKeys()] = append(came[message.GetKeys()], string(message.Body))
			if left--; left == 0 {
				close(done)
			}
		}
		return consumer.ConsumeSuccess, nil
	}))
	must(c.Start())
	used := send(namesrv, topic)
	select {
	case <-done:
	case <-time.After(patience):
	}
	must(c.Shutdown())
	lock.Lock()
	defer lock.Unlock()
	for shard, bodies := range came {
		for at, body := range bodies {
			if len(bodies) != numbers || body != strconv.Itoa(at) {
				must(fmt.Errorf("%s: %v", shard, bodies))
			}
		}
	}
	if left != 0 || len(used) < 2 {
		must(fmt.Errorf("%d are missing, sent to %v", left, used))
	}
	fmt.Println("PASS", shards, "shards in order through", len(used), "brokers")
}

// send says which brokers have got something.
func send(namesrv primitive.NsResolver, topic string) map[string]bool {
	p, err := rocketmq.NewProducer(producer.WithNsResolver(namesrv), producer.WithGroupName("p_"+topic),
		producer.WithQueueSelector(producer.NewHashQueueSelector()), producer.WithSendMsgTimeout(30*time.Second))
	must(err)
	must(p.Start())
	used := map[string]bool{}
	for number := 0; number < numbers; number++ {
		for shard := 0; shard < shards; shard++ {
			message := primitive.NewMessage(topic, []byte(strconv.Itoa(number))).WithShardingKey(fmt.Sprint("shard", shard))
			message.WithKeys([]string{fmt.Sprint("shard", shard)})
			sent, err := p.SendSync(context.Background(), message)
			// A busy broker may refuse it, which the client does not send again by itself.
			for end := time.Now().Add(patience); err != nil && time.Now().Before(end); sent, err = p.SendSync(context.Background(), message) {
				time.Sleep(time.Second)
			}
			must(err)
			used[sent.MessageQueue.BrokerName] = true
		}
	}
	must(p.Shutdown())
	return used
}
