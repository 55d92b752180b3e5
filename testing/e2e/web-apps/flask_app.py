"""A Flask application with a global client. With `CALL_AT_IMPORT`, it uses the client before gunicorn forks."""

import os

import z4
from flask import Flask, jsonify

client = z4.Client(timeout=60)
app = Flask(__name__)

if os.environ.get("CALL_AT_IMPORT"):
    client.push("imports", "hello")


@app.post("/push/<queue>")
def push(queue):
    return {"id": client.push(queue, "hello"), "pid": os.getpid()}


@app.post("/wait/<id>")
def wait(id):
    client.push("waiting", id, key=id)
    return jsonify(client.wait(id).text)
