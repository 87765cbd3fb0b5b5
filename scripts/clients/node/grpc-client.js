// Calls a service again and again, and prints who has answered, or why nobody has, as the program in docs/compatibility/XDS.md.
//
//     node grpc-client.js TARGET
const grpc = require('@grpc/grpc-js');
require('@grpc/grpc-js-xds').register();

const bytes = (value) => value;
const client = new grpc.Client(process.argv[2], grpc.credentials.createInsecure());

function call() {
  const deadline = Date.now() + 5_000;
  client.makeUnaryRequest('/shop.Shop/Ask', bytes, bytes, Buffer.alloc(0), { deadline }, (error, answer) => {
    console.log(error ? `failed ${error.details}` : `ok ${answer}`);
    setTimeout(call, 20);
  });
}

call();
