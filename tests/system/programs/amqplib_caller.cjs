// Calls the default task of a queue, with a reply queue and with direct reply-to. Prints each reply as JSON.
const amqp = require("amqplib");

async function main(url, queue) {
  const connection = await amqp.connect(url);
  const channel = await connection.createChannel();
  const own = await channel.assertQueue("", { exclusive: true });
  const headers = { tenant: "north", n: -300, share: 0.25, urgent: true, no: null, list: [1], "x-own": 1 };
  for (const replyTo of [own.queue, "amq.rabbitmq.reply-to"]) {
    let answered;
    const print = (reply) => {
      console.log(JSON.stringify([reply.properties.correlationId, JSON.parse(reply.content)]));
      answered();
    };
    await channel.consume(replyTo, print, { noAck: true });
    for (const what of ["return", "fail", "reject"]) {
      const body = Buffer.from(JSON.stringify({ do: what }));
      channel.sendToQueue(queue, body, { replyTo, correlationId: what, headers });
      await new Promise((resolve) => (answered = resolve));
    }
  }
  await connection.close();
}

main(...process.argv.slice(2));
