<?php

// Counts through Sentinel with Predis. See ../failover.rs.

require 'Predis/Autoloader.php';
Predis\Autoloader::register();

$connect = function (): Predis\Client {
    $addresses = explode(' ', getenv('APP_ADDRESSES'));
    // Predis never passes over a frozen sentinel.
    shuffle($addresses);
    $client = new Predis\Client(
        array_map(fn ($address) => "tcp://$address?read_write_timeout=1", $addresses),
        ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => ['read_write_timeout' => 5]],
    );
    $client->getConnection()->setRetryLimit(1);
    return $client;
};

$client = $connect();
$key = $argv[1];
while (true) {
    try {
        $client->get($key);
        echo $client->incr($key) . "\n";
    } catch (Predis\PredisException $error) {
        echo "error: {$error->getMessage()}\n";
        $client = $connect();
    }
    usleep(100_000);
}
