<?php
// Sends three messages through Symfony Messenger, which creates the queue. Then a worker prints them.
// The argument is the DSN.

require 'Symfony/Component/HttpClient/autoload.php';
require 'Symfony/Component/Messenger/Bridge/AmazonSqs/autoload.php';

use Symfony\Component\Messenger\{Envelope, MessageBus, Worker};
use Symfony\Component\Messenger\Bridge\AmazonSqs\Transport\AmazonSqsTransportFactory;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Transport\Serialization\PhpSerializer;

$transport = (new AmazonSqsTransportFactory())->createTransport($argv[1], [], new PhpSerializer());
foreach ([1, 2, 3] as $number) {
    $transport->send(new Envelope((object) ['number' => $number]));
}
echo $transport->getMessageCount(), ' wait:';

$handler = function (stdClass $order) use (&$worker) {
    echo " $order->number";
    if ($order->number === 3) {
        $worker->stop();
    }
};
$bus = new MessageBus([new HandleMessageMiddleware(new HandlersLocator([stdClass::class => [$handler]]))]);
$worker = new Worker(['sqs' => $transport], $bus);
$worker->run();
